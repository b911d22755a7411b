"""Translates jobs to the daemon's configuration, which the daemon validates."""

from collections.abc import Collection, Mapping
from typing import Any

from ._job import Definition

_HANDLER_KEYS = ("queue", "timeout", "give_up_after", "max_attempts", "on_declined", "on_dead")
_RULE_KEYS = ("ordered", "at_once", "at_once_per_key", "per_second", "per_second_per_key")


def configure(
    jobs: Collection[Definition], concurrency: int | Mapping[str, int] | None, pool: int, extra: Any
) -> dict[str, Any]:
    """Return the configuration for jobs, merged with extra, which has the format of jetbox.yaml."""
    queues = {job.options.get("queue", "default") for job in jobs}
    # Two connections stay free for handlers that also use the pool outside their transaction.
    share = max(1, (concurrency if isinstance(concurrency, int) else pool - 2) // max(1, len(queues)))
    calls = concurrency if isinstance(concurrency, Mapping) else {}

    handlers, rules, schedules = [], [], []
    for job in jobs:
        handler = {"subject": job.subject, "give_up_after": "1d", "then": job.options.get("next")}
        if job.transactional:
            handler["answers"] = "in_transaction"
        handlers.append(handler | _pick(job, _HANDLER_KEYS))
        if any((rule := _pick(job, _RULE_KEYS)).values()):
            rules.append({"subject": job.subject} | rule)
        if "cron" in job.options:
            schedules.append(
                {"name": job.name.lstrip("_-"), "subject": job.subject} | _pick(job, ("cron", "time_zone"))
            )

    worker = extra.get("worker", {})
    return {
        **extra,
        "subjects": [*rules, *extra.get("subjects", ())],
        "schedules": [*schedules, *extra.get("schedules", ())],
        "worker": {
            "calls": calls.get("default", share),
            "queues": {queue: {"calls": calls.get(queue, share)} for queue in queues - {"default"}},
            **worker,
            "handlers": [*handlers, *worker.get("handlers", ())],
        },
    }


def _pick(job: Definition, keys: tuple[str, ...]) -> dict[str, Any]:
    return {key: job.options[key] for key in keys if key in job.options}
