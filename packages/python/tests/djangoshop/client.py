"""Makes the calls that integration/packages_features_test.go describes."""

from datetime import datetime
from typing import Any

import behavior
from django.db import connection
from django.utils.module_loading import import_string

import jetbox.django as jetbox


def configured(job: dict[str, Any]) -> jetbox.ConfiguredTask[...]:
    return jetbox.using(import_string(f"djangoshop.tasks.{job['name']}"), **behavior.options(job))


def perform(op: str, **given: Any) -> object:
    job = given.get("job", {})
    many = (configured(job).prepare(job["n"]) for job in given.get("jobs", ()))
    match op:
        case "enqueue":
            return configured(job).enqueue(job["n"]).id
        case "many":
            return [result.id for result in jetbox.enqueue_many(many)]
        case "after":
            return jetbox.after(jetbox.enqueue_many(many), configured(job).prepare(job["n"])).id
        case "cancel":
            return jetbox.cancel(given["id"])
        case "reschedule":
            return jetbox.reschedule(given["id"], datetime.fromisoformat(given["run_at"]))
        case "every":
            jetbox.every(given["name"], given["cron"], configured(job).prepare(job["n"]))
        case "remove_schedule":
            return jetbox.remove_schedule(given["name"])
        case "status":
            return behavior.summary(jetbox.status(given["id"]))
        case "wait":
            try:
                return jetbox.wait_for(given["id"], timeout=given["seconds"]).result
            except TimeoutError:
                return "timeout"
        case "enqueued" | "run_enqueued":
            return [job.payload["n"] for job in getattr(jetbox, op)()]
        case "sql":
            connection.cursor().execute(given["sql"])
    return None
