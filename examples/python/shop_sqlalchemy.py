"""Orders that are paid and then shipped, with SQLAlchemy and Flask."""
import json
import os
from collections.abc import Callable
from functools import wraps
from typing import Any

from flask import Flask, request
from sqlalchemy import create_engine, make_url, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from signature import verify

engine = create_engine(make_url(os.environ["DATABASE_URL"]).set(drivername="postgresql+psycopg"), pool_pre_ping=True)
sessions = sessionmaker(engine)
app = Flask(__name__)

# Copy the next two functions into your application.


def enqueue(db: Session, subject: str, payload: object, key: str | None = None) -> None:
    """Enqueues a job as part of the session's transaction."""
    statement = text("INSERT INTO jetbox.outbox (subject, payload, key) VALUES (:subject, :payload, :key)")
    db.execute(statement, {"subject": subject, "payload": json.dumps(payload), "key": key})


def job(handler: Callable[[Session, Any], object]) -> Callable[[], tuple[str, int]]:
    """Returns a view that commits the changes and the result of handler exactly once for each job."""
    @wraps(handler)
    def view() -> tuple[str, int]:
        job_id = verify(os.environ["JOBS_SECRET"], request.headers.get, request.get_data())
        if job_id is None:
            return "", 401
        with sessions.begin() as db:
            result = handler(db, json.loads(request.get_data()))
            db.execute(text("SELECT jetbox.answer(:id, :result)"), {"id": job_id, "result": json.dumps(result)})
        return "", 204

    return view


class Base(DeclarativeBase):
    __table_args__ = {"schema": "shop"}
    id: Mapped[int] = mapped_column(primary_key=True)


class Order(Base):
    __tablename__ = "orders"
    customer: Mapped[str]


class Payment(Base):
    __tablename__ = "payment"
    order_id: Mapped[int]


class Shipment(Base):
    __tablename__ = "shipment"
    order_id: Mapped[int]


@app.post("/orders")
def place_order() -> tuple[str, int]:
    with sessions.begin() as db:
        order = Order(customer=request.get_json()["customer"])
        db.add(order)
        db.flush()  # gives the order its ID
        enqueue(db, "jobs.pay", {"id": order.id}, key=order.customer)
    return "", 201


@app.post("/jobs/pay")
@job
def pay(db: Session, order: dict[str, int]) -> dict[str, int]:
    db.add(Payment(order_id=order["id"]))
    return order  # the result becomes the payload of jobs.ship


@app.post("/jobs/ship")
@job
def ship(db: Session, order: dict[str, int]) -> None:
    db.add(Shipment(order_id=order["id"]))
