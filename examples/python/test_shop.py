"""These tests need a migrated database, but no running jetbox. They roll their transactions back."""
import base64
import hmac
import os
import time
import unittest

from django.db import DatabaseError, connection, transaction
from django.test import RequestFactory
from sqlalchemy import func, select, text

import shop_django
import shop_sqlalchemy

KEY = b"a secret that only these tests use"
os.environ["JOBS_SECRET"] = "whsec_" + base64.b64encode(KEY).decode()


def signed(job_id: object, body: object) -> dict[str, str]:
    """Returns the headers with which the worker would send a job."""
    now = str(int(time.time()))
    signature = base64.b64encode(hmac.digest(KEY, f"{job_id}.{now}.{body}".encode(), "sha256")).decode()
    return {"Webhook-Id": str(job_id), "Webhook-Timestamp": now, "Webhook-Signature": "v1," + signature}


class ShopTest(unittest.TestCase):
    def test_django_pays_an_order_once(self) -> None:
        post = RequestFactory().post
        with transaction.atomic(), connection.cursor() as cursor:
            before = shop_django.Payment.objects.count()
            shop_django.place_order(post("/orders", {"customer": "ada"}, "application/json"))
            cursor.execute("SELECT message_id, subject, key, payload::text FROM jetbox.enqueued()")
            [(job_id, subject, key, body)] = cursor.fetchall()
            self.assertEqual((subject, key), ("jobs.pay", "ada"))

            forged = post("/jobs/pay", '{"id": 0}', "application/json", headers=signed(job_id, body))
            self.assertEqual(shop_django.pay(forged).status_code, 401)
            request = post("/jobs/pay", body, "application/json", headers=signed(job_id, body))
            self.assertEqual(shop_django.pay(request).status_code, 204)
            self.assertRaisesRegex(DatabaseError, "already been answered", shop_django.pay, request)
            self.assertEqual(shop_django.Payment.objects.count(), before + 1)
            transaction.set_rollback(True)

    def test_sqlalchemy_pays_an_order_once(self) -> None:
        post = shop_sqlalchemy.app.test_client().post
        payments = select(func.count(shop_sqlalchemy.Payment.id))
        with shop_sqlalchemy.engine.connect() as db:  # rolls back at the end
            before = db.execute(payments).scalar_one()
            shop_sqlalchemy.sessions.configure(bind=db, join_transaction_mode="create_savepoint")
            post("/orders", json={"customer": "ada"})
            job_id, subject, key, body = db.execute(text("SELECT message_id, subject, key, payload::text FROM jetbox.enqueued()")).one()
            self.assertEqual((subject, key), ("jobs.pay", "ada"))

            codes = [post("/jobs/pay", data=data, headers=signed(job_id, body)).status_code for data in ['{"id": 0}', body, body]]
            self.assertEqual(codes, [401, 204, 500])
            self.assertEqual(db.execute(payments).scalar_one(), before + 1)
