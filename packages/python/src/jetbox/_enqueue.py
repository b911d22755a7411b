"""New jobs, and the statements that enqueue them."""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, NoReturn, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

from ._arguments import FORM_HEADER, Form
from ._callbacks import is_async_callback
from ._coroutines import Scope, enter_middleware
from ._database import SQL, sqlstate
from ._events import Listeners
from ._job import EXPIRY_HEADER
from ._json import check_keys
from ._outcomes import JetboxError
from ._priority import priority_headers
from ._types import INSTALL, is_converted

JobID = str | UUID
Overlap = Literal["skip", "queue"]

_JOB = "%s::text, %s::text::json, key => %s::text, headers => %s::text::json"
# The subquery sees the schedule as it was before the statement.
_EVERY = f"SELECT '' FROM jetbox.every(%s::text, %s::text, {_JOB}, time_zone => %s::text, overlap => %s::text)"
_PUBLISH = (
    f"SELECT unnest(jetbox.insert_event({_JOB}, message_id => %s::text::uuid, "
    "program => %s::text, listeners => %s::text::jsonb, is_handler => %s::text::boolean))::text"
)
_TRACE_HEADERS = ("traceparent", "tracestate", "sentry-trace")


class EnqueueOptions(TypedDict, total=False):
    """The settings of one job. A duration is a timedelta, or a string such as "90s"."""

    key: str | None
    """Groups jobs for ordered, fair and the limits per key."""
    run_at: datetime | None
    expires_at: datetime | None
    """No attempt starts after this time. The job then ends as expired. It cannot be combined with unique_key."""
    priority: int | None
    """From -100 to 100. Of the jobs that wait for the same limit, the job with the highest priority starts next."""
    unique_key: str | None
    """Merges the job into a waiting job of the same kind that has the same unique key."""
    headers: Mapping[str, str] | None
    once_key: str | None
    """Any string. A job of the same kind that is enqueued again with this key does not run again."""
    id: JobID | None
    """Any UUID. IDs are global, and only the first job with a given ID runs, so prefer once_key."""
    wait: timedelta | str | None
    """Delays a job that has a unique key, so that its duplicates are merged into it."""
    longest_wait: timedelta | str | None
    """Debounces: each duplicate replaces the arguments and restarts the wait, for at most this long in total."""


class PublishOptions(TypedDict, total=False):
    """The settings of an event, which apply to each of its jobs."""

    key: str | None
    headers: Mapping[str, str] | None
    expires_at: datetime | None
    priority: int | None
    id: JobID | None
    """Publishing an event with the same ID again repeats nothing."""


@dataclass(kw_only=True)
class NewJob:
    """A job that has not been enqueued yet, as returned by prepare. Middleware may change it."""

    name: str
    payload: Any
    headers: dict[str, str] = field(default_factory=dict)
    key: str | None = None
    run_at: datetime | None = None
    unique_key: str | None = None
    once_key: str | None = None
    id: JobID | None = None
    wait: timedelta | str | None = None
    longest_wait: timedelta | str | None = None
    _form: Form | None = field(default=None, repr=False)


EnqueueMiddleware = Callable[[Sequence[NewJob]], Scope | Awaitable[Scope]]


def new_job(
    name: str, payload: Any, form: Form | None, options: Mapping[str, Any], default_priority: int | None
) -> NewJob:
    settings = dict(options)
    own = priority_headers(settings.pop("priority", None))
    settings["headers"] = priority_headers(default_priority) | dict(options.get("headers") or {}) | own
    if (expires_at := settings.pop("expires_at", None)) is not None:
        if not isinstance(expires_at, datetime):
            raise TypeError(f"expires_at of the job {name} is a {type(expires_at).__name__}: pass a datetime")
        settings["headers"][EXPIRY_HEADER] = expires_at.astimezone(UTC).isoformat()
    return NewJob(name=name, payload=payload, _form=form, **settings)


def timestamp(time: datetime) -> str:
    return time.astimezone().isoformat()  # a naive datetime is local time


def _text(value: object) -> str | None:
    if isinstance(value, timedelta):
        return f"{value.total_seconds():f} seconds"
    return None if value is None else str(value)


def _refuse(value: object) -> NoReturn:
    fix = "pass a JSON value"
    if is_converted(type(value)):
        fix += ". For a job, but not an event, you can instead annotate the parameter with a type that is imported "
        fix += f"at run time, and {INSTALL}"
    raise TypeError(f"an argument of the type {type(value).__name__} is not JSON: {fix}")


_encode = json.JSONEncoder(allow_nan=False, default=_refuse).encode


def _row(job: NewJob) -> dict[str, Any]:
    """Return job in the format of jetbox.enqueue_many."""
    for name, value in job.headers.items():
        if not isinstance(value, str):  # Postgres would refuse it too, but that aborts the caller's transaction
            kind = "None" if value is None else f"a {type(value).__name__}"
            raise TypeError(f"the header {name} of the job {job.name} is {kind}: pass a string, or omit the header")
    payload_text = _encode(job.payload)
    check_keys(job.payload)
    row = {
        "subject": f"jobs.{job.name}",
        "payload_text": payload_text,
        "headers": job.headers if job._form is None else job.headers | {FORM_HEADER: json.dumps(job._form)},
        "key": _text(job.key),
        "unique_key": _text(job.unique_key),
        "once_key": _text(job.once_key),
        "message_id": _text(job.id),
        "wait": _text(job.wait),
        "longest_wait": _text(job.longest_wait),
        "run_at": job.run_at and timestamp(job.run_at),
    }
    return {name: value for name, value in row.items() if value is not None}


def _params(job: NewJob) -> list[str | None]:
    """Return the parameters for _JOB."""
    row = _row(job)
    return [row["subject"], row["payload_text"], row.get("key"), json.dumps(row["headers"])]


def _special_options(job: NewJob) -> list[str]:
    names = ("run_at", "unique_key", "once_key", "id", "wait", "longest_wait")
    return [name for name in names if getattr(job, name) is not None]


@dataclass(frozen=True)
class Producer:
    """Enqueues jobs through the application's middleware."""

    middleware: Sequence[EnqueueMiddleware] = ()

    @asynccontextmanager
    async def _around(self, sql: SQL, jobs: Iterable[NewJob]) -> AsyncIterator[list[NewJob]]:
        copies = [replace(job, headers=dict(job.headers)) for job in jobs]  # the caller may enqueue them again
        async with AsyncExitStack() as stack:
            for middleware in self.middleware:
                if not sql.asynchronous and is_async_callback(middleware):
                    raise JetboxError(
                        "around_enqueue has asynchronous middleware, which needs an asynchronous adapter and a method "
                        "such as aenqueue: use @contextmanager for the middleware"
                    )
                await enter_middleware(stack, middleware(tuple(copies)))
            try:
                yield copies
                return
            except BaseException as error:
                suppressed = error
                raise
        raise suppressed  # middleware cannot hide that the jobs do not exist

    async def one(self, sql: SQL, job: NewJob) -> str:
        async with self._around(sql, [job]) as [job]:
            # The first two functions also exist in a schema that the worker has not upgraded yet.
            if (special := _special_options(job)) in ([], ["unique_key"]):
                call, last = f"enqueue({_JOB}, unique_key => %s::text)", _text(job.unique_key)
            elif special == ["run_at"] and job.run_at:
                call, last = f"schedule({_JOB}, run_at => %s::text::timestamptz)", timestamp(job.run_at)
            else:
                return (await _insert(sql, [job]))[0]
            return (await sql(f"SELECT jetbox.{call}::text", *_params(job), last))[0]

    async def many(self, sql: SQL, jobs: Iterable[NewJob]) -> list[str]:
        async with self._around(sql, jobs) as copies:
            return await _insert(sql, copies)

    async def after(self, sql: SQL, ids: Iterable[JobID], job: NewJob) -> str:
        async with self._around(sql, [job]) as [job]:
            if special := _special_options(job):
                raise JetboxError(
                    f"the job {job.name} runs after other jobs, so it cannot have {special[0]}: remove it"
                )
            if "batch" in job.payload:
                raise JetboxError(f"the job {job.name} has an argument named batch, which after() reserves: rename it")
            job._form = (job._form or Form()) | Form(batch=True)
            members = "{" + ",".join(map(str, ids)) + "}"
            return (await sql(f"SELECT jetbox.after(%s::text::uuid[], {_JOB})::text", members, *_params(job)))[0]

    async def publish(self, sql: SQL, event: NewJob, listeners: Listeners) -> list[str]:
        async with self._around(sql, [event]) as [event]:
            if special := [name for name in _special_options(event) if name != "id"]:
                raise JetboxError(f"the event {event.name} cannot have {special[0]}: remove it")
            _, payload, key, headers = _params(event)
            params = event.name, payload, key, headers if event.headers else None, _text(event.id)
            own = listeners.program, listeners.matching(event.name), str(event.name in listeners.subjects)
            return await sql(_PUBLISH, *params, *own)

    async def every(
        self, sql: SQL, name: str, cron: str, job: NewJob, time_zone: str | ZoneInfo, overlap: Overlap
    ) -> None:
        async with self._around(sql, [job]) as [job]:
            if special := _special_options(job):
                raise JetboxError(f"the job of the schedule {name} cannot have {special[0]}: remove it")
            # Otherwise all future runs would join the trace of the request that created the schedule.
            job.headers = {header: value for header, value in job.headers.items() if header not in _TRACE_HEADERS}
            await sql(_EVERY, name, cron, *_params(job), str(time_zone), overlap)


async def _insert(sql: SQL, jobs: Sequence[NewJob]) -> list[str]:
    rows = []
    for index, job in enumerate(jobs):
        try:
            rows.append(_row(job))
        except (TypeError, ValueError) as error:
            raise JetboxError(f"job at index {index} ({job.name}): {error}") from error
    try:
        return await sql("SELECT jetbox.enqueue_many(%s::text::json)::text", json.dumps(rows))
    except Exception as error:
        _, prefix, reason = str(error).partition("job at index")
        if sqlstate(error) != "23514" or not prefix:
            raise
        raise JetboxError(prefix + reason.partition("\n")[0]) from None  # an ORM's message quotes the payloads
