"""Translates jobs to the daemon's configuration, which the daemon validates."""

import re
from collections.abc import Collection, Mapping
from typing import Any

from ._daemon import logger
from ._definition import Definition
from ._job import Rule
from ._outcomes import JetboxError
from ._priority import priority_headers

Concurrency = int | Mapping[str, int] | None

_HANDLER_KEYS = (
    *("listen", "queue", "timeout", "give_up_after", "max_attempts"),
    *("retry_delay", "max_retry_delay", "on_declined", "on_dead"),
)
_TERMS = {
    r"(handler for|(?<!the )subject) jobs\.": "the job ",
    r"\bthen: jobs\.": "next: ",
    r"(\w+): true\b": r"\1=True",
    r"--http-addr( \(or HTTP_ADDR\))?|\bHTTP_ADDR\b": "the option dashboard",
    r"\bDATABASE_URL(_FILE)?\b": "the option url",
    r"the database URL points": "the daemon's connection (the option url) points",
    r"is not declared \(Queues; worker.queues in jetbox.yaml\)": "has no job",
    r"inbox: selected queues": "the option queues (or JETBOX_QUEUES)",
}


def divide(queues: set[str], only: set[str], concurrency: Concurrency, pool: int, processes: int) -> dict[str, int]:
    """Return the concurrency of each queue. The worker runs the queues in `only`, or all if that is empty."""
    # Two connections stay free for handlers that also use the pool outside their transaction.
    total = concurrency if isinstance(concurrency, int) else pool - 2
    share = max(1, total // max(1, len(queues & only if only else queues)))
    if processes and not isinstance(concurrency, int):
        share = processes  # each queue may use every idle process
    given = concurrency if isinstance(concurrency, Mapping) else {}
    return {queue: given.get(queue, share) for queue in queues | {"default"}}


def warn_about_unused(jobs: Collection[Definition], concurrency: Concurrency) -> None:
    given = concurrency if isinstance(concurrency, Mapping) else {}
    for unknown in sorted(given.keys() - {job.queue for job in jobs} - {"default"}):
        logger.warning("concurrency names the queue %s, which has no job: correct the name, or remove it", unknown)
    priorities = {job.subject: job.options.get("priority") for job in jobs}
    for job in jobs:
        for step in (job.options.get(key, "") for key in ("next", "on_declined", "on_dead")):
            if priorities.get(step) and priorities[step] != priorities[job.subject]:
                logger.warning(
                    "the job %s inherits its priority when it follows the job %s: give both the same priority",
                    step.removeprefix("jobs."),
                    job.name,
                )


def configure(
    jobs: Collection[Definition], calls: Mapping[str, int], shared: Mapping[str, Rule], extra: Any
) -> dict[str, Any]:
    """Return the configuration for jobs, merged with extra, which has the format of jetbox.yaml."""
    handlers, schedules = [], []
    rules = [_shared_rule(pattern, rule, jobs) for pattern, rule in shared.items()]
    worker = extra.get("worker", {})
    # The daemon does not apply the worker's max_attempts to a handler that has give_up_after.
    defaults = {"max_attempts": worker.get("max_attempts")}
    for job in jobs:
        handler = {"subject": job.subject, "then": job.options.get("next"), **defaults}
        if job.transactional:
            handler["answers"] = "in_transaction"
        handlers.append(handler | _pick(job, _HANDLER_KEYS))
        if rule := {key: value for key, value in _pick(job, Rule.__optional_keys__).items() if value}:  # 0 is no limit
            rules.append({"subject": job.subject} | rule)
        if "cron" in job.options:
            schedule = {"name": job.name.lstrip("_-"), "subject": job.subject} | _pick(job, ("cron",))
            if zone := job.options.get("time_zone"):
                schedule["time_zone"] = str(zone)  # the name of a ZoneInfo
            if headers := priority_headers(job.options.get("priority")):
                schedule["headers"] = headers
            schedules.append(schedule)

    return {
        **extra,
        "subjects": [*rules, *extra.get("subjects", ())],
        "schedules": [*schedules, *extra.get("schedules", ())],
        "worker": {
            "calls": calls["default"],
            "queues": {queue: {"calls": n} for queue, n in calls.items() if queue != "default"},
            **worker,
            "handlers": [*handlers, *worker.get("handlers", ())],
        },
    }


def matches(pattern: str, name: str) -> bool:
    """Report whether a job's name matches a pattern, in which * stands for one part and > for all remaining parts."""
    expression = r"\.".join({"*": "[^.]+", ">": ".+"}.get(part, re.escape(part)) for part in pattern.split("."))
    return re.fullmatch(expression, name) is not None


def has_limit(rule: Mapping[str, Any]) -> bool:
    """Report whether a rule has a limit that enables priorities."""
    return bool(rule.get("at_once") or rule.get("per_second"))


def missing_limit(name: str, options: Mapping[str, Any], shared: Mapping[str, Rule], extra: Any) -> str | None:
    """Return advice on adding the limit that a job's priorities need, or None if the job already has one."""
    rules: list[tuple[str, Mapping[str, Any], str]] = [
        (f"jobs.{pattern}", rule, f'add "at_once": 16 to {pattern} in rules') for pattern, rule in shared.items()
    ]
    for rule in extra.get("subjects", ()):
        rules.append((str(rule.get("subject")), rule, f'add "at_once": 16 to {rule.get("subject")} in config'))
    if any(options.get(key) for key in Rule.__optional_keys__):
        rules.append((f"jobs.{name}", options, "add at_once=16 to the options of the job"))
    # As in the daemon, the longest pattern applies, and then the one with the fewest wildcards.
    _, applies, fix = max(
        (rule for rule in rules if matches(rule[0], f"jobs.{name}")),
        key=lambda rule: (len(rule[0]), len(re.sub("[*>]", "", rule[0]))),
        default=("", options, 'set the option rules to {">": {"at_once": 16}}, or add that entry to it'),
    )
    return None if has_limit(applies) else fix


def _shared_rule(pattern: str, rule: Rule, jobs: Collection[Definition]) -> dict[str, Any]:
    members = [job for job in jobs if matches(pattern, job.name)]
    if not members:
        raise JetboxError(f"{pattern} in rules matches no job: use * for one whole part of a name, or > for the rest")
    # A job may override the rule for ">", unless that rule is ordered: the job would silently lose that ordering.
    for job in members if pattern != ">" or rule.get("ordered") else ():
        own = [key for key, value in _pick(job, Rule.__optional_keys__).items() if value]
        if own and "override" not in own:
            raise JetboxError(
                f"the job {job.name} has the option {min(own)} and also matches {pattern} in rules, "
                "but only one rule applies to a job: move the option to rules"
            )
    return {"subject": f"jobs.{pattern}", **rule}


def _pick(job: Definition, keys: Collection[str]) -> dict[str, Any]:
    return {key: job.options[key] for key in keys if key in job.options}


def in_own_terms(message: str, config: Mapping[str, Any]) -> str:
    """Replace the keys of jetbox.yaml in an error from the daemon with the names of this package's options."""
    message = re.sub(r'configuration:[\d:]* ("(.*?)")', lambda found: _locate(found[2], config) + found[1], message)
    for theirs, ours in _TERMS.items():
        message = re.sub(theirs, ours, message)
    return message


def _locate(value: str, config: Mapping[str, Any]) -> str:
    """Name the options that have an invalid value, because the daemon quotes only the value."""
    worker = config["worker"]
    places = [
        f"the job {str(entry.get('subject')).removeprefix('jobs.')}: {key}"
        for entry in (*worker["handlers"], *config["subjects"])
        for key in entry
        if str(entry[key]) == value
    ]
    if any(str(queue.get("calls")) == value for queue in (worker, *worker["queues"].values()) if queue):
        places.append("concurrency")
    return " or ".join(places) + ": " if places else ""
