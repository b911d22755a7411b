"""Orders that are paid and then shipped, with Django. Run it like manage.py."""
import json
import os
import sys
from collections.abc import Callable
from typing import Any

import django
from django.conf import settings
from django.core.management import execute_from_command_line
from django.db import connection, models, transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from psycopg.conninfo import conninfo_to_dict

from signature import verify

options = conninfo_to_dict(os.environ["DATABASE_URL"])
settings.configure(
    DATABASES={"default": {
        "ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options,
        "CONN_MAX_AGE": 600, "CONN_HEALTH_CHECKS": True,  # a new connection would cost several times as much as a job
    }},
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["localhost", "127.0.0.1"],
)
django.setup()

# Copy the next two functions into your application.


def enqueue(subject: str, payload: object, key: str | None = None) -> None:
    """Enqueues a job as part of the current transaction."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT jetbox.enqueue(%s::text, %s::json, %s::text)", [subject, json.dumps(payload), key])


def job(handler: Callable[[Any], object]) -> Callable[[HttpRequest], HttpResponse]:
    """Returns a view that commits the changes and the result of handler exactly once for each job."""
    def view(request: HttpRequest) -> HttpResponse:
        job_id = verify(os.environ["JOBS_SECRET"], request.headers.get, request.body)
        if job_id is None:
            return HttpResponse(status=401)
        with transaction.atomic(), connection.cursor() as cursor:
            result = handler(json.loads(request.body))
            cursor.execute("SELECT jetbox.answer(%s::uuid, %s::json)", [job_id, json.dumps(result)])
        return HttpResponse(status=204)

    return csrf_exempt(view)


class Order(models.Model):
    customer = models.TextField()

    class Meta:
        app_label = "shop"
        db_table = '"shop"."orders"'


class Payment(models.Model):
    order_id = models.BigIntegerField()

    class Meta:
        app_label = "shop"
        db_table = '"shop"."payment"'


class Shipment(models.Model):
    order_id = models.BigIntegerField()

    class Meta:
        app_label = "shop"
        db_table = '"shop"."shipment"'


def place_order(request: HttpRequest) -> HttpResponse:
    with transaction.atomic():
        order = Order.objects.create(customer=json.loads(request.body)["customer"])
        enqueue("jobs.pay", {"id": order.id}, key=order.customer)
    return HttpResponse(status=201)


@job
def pay(order: dict[str, int]) -> dict[str, int]:
    Payment.objects.create(order_id=order["id"])
    return order  # the result becomes the payload of jobs.ship


@job
def ship(order: dict[str, int]) -> None:
    Shipment.objects.create(order_id=order["id"])


urlpatterns = [path("orders", place_order), path("jobs/pay", pay), path("jobs/ship", ship)]

if __name__ == "__main__":
    execute_from_command_line(sys.argv)
