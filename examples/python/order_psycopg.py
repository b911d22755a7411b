"""An order and its job in one transaction, with psycopg.

DATABASE_URL=postgres://shop:shop@localhost/shop python3 order_psycopg.py ada
"""
import os
import sys

import psycopg
from psycopg.types.json import Json

customer = sys.argv[1]
with psycopg.connect(os.environ["DATABASE_URL"]) as db:  # commits at the end, or rolls back
    [(order_id,)] = db.execute("INSERT INTO shop.orders (customer) VALUES (%s) RETURNING id", [customer])
    [(job_id,)] = db.execute("SELECT jetbox.enqueue('jobs.pay', %s, %s)", [Json({"id": order_id}), customer])
print(job_id)
