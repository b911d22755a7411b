"""Jobs: their options, their payloads, and what a handler knows about them."""

import inspect
import json
import re
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any, Generic, ParamSpec, Self, TypedDict

from ._database import AsyncDatabase, Database, Params, Tx, aquery, query
from ._outcomes import Cancelled, JetboxError

P = ParamSpec("P")


@dataclass(frozen=True, kw_only=True)
class Job:
    """The job that a handler is running."""

    id: str
    name: str
    key: str | None
    headers: Mapping[str, str]
    attempt: int = 1
    """Starts at 1, and increases with each failure."""
    idempotency_key: str
    """The same for every attempt. Pass it to the services that you call."""
    cursor: str | None = None
    """The value that an earlier attempt passed to save_cursor."""
    cancelled: threading.Event = field(default_factory=threading.Event)
    """Set when the job times out or is cancelled, and shortly before a shutdown stops waiting for it."""
    _send: Callable[[dict[str, Any]], None] = field(default=lambda line: None, repr=False)

    def raise_if_cancelled(self) -> None:
        """Call this regularly in a long synchronous job, because Python cannot interrupt a thread."""
        if self.cancelled.is_set():
            raise Cancelled("the job has timed out or was stopped")

    def progress(self, percent: float, note: str = "") -> None:
        """Report progress from 0 to 100, which the dashboard shows."""
        self._send({"type": "progress", "percent": float(percent), "note": str(note)})

    def save_cursor(self, cursor: str) -> None:
        """Save the position from which the next attempt resumes. A transactional job always starts again."""
        if len(cursor.encode()) > 4000 or re.search(r"[\x00-\x1f\x7f-\x9f]", cursor):
            raise ValueError("a cursor must be text of at most 4000 bytes without control characters")
        self._send({"type": "cursor", "cursor": cursor})


class Options(TypedDict, total=False):
    """The options that Django's tasks share with other jobs. Durations are strings such as "90s", "1h30m" or "3d"."""

    ordered: bool
    """Runs jobs with the same key one at a time, in the order in which they were enqueued."""
    at_once: int
    at_once_per_key: int
    per_second: float
    per_second_per_key: float
    cron: str
    """Enqueues the job periodically, without arguments."""
    time_zone: str
    timeout: str
    """The limit for one attempt. The default is 30 seconds."""
    give_up_after: str
    """How long a failing job is retried. The default is one day."""
    max_attempts: int


class JobOptions(Options, total=False):
    queue: str
    next: "Task[Any, ...]"
    """Runs after this job has succeeded, with its result as the payload and the same key."""
    on_declined: "Task[Any, ...]"
    on_dead: "Task[Any, ...]"


@dataclass(frozen=True)
class Definition:
    """A job as the worker sees it. Its options name the next steps by subject."""

    name: str
    options: Mapping[str, Any]
    transactional: bool
    is_async: bool
    call: Callable[[Job, Any, Any], Any]  # takes the job, the transaction or None, and the payload

    @property
    def subject(self) -> str:
        return f"jobs.{self.name}"


def to_payload(signature: inspect.Signature, args: Any, kwargs: Any) -> dict[str, Any]:
    """Return the arguments of a call by name, so that jobs survive the reordering of parameters."""
    payload: dict[str, Any] = {}
    for name, value in signature.bind(*args, **kwargs).arguments.items():
        payload |= value if signature.parameters[name].kind is inspect.Parameter.VAR_KEYWORD else {name: value}
    return payload


def to_arguments(signature: inspect.Signature, payload: Any) -> tuple[list[Any], dict[str, Any]]:
    """Reverse to_payload. A value other than an object or null becomes the only argument."""
    if not isinstance(payload, dict):
        return [] if payload is None else [payload], {}
    bound, rest = signature.bind_partial(), dict(payload)
    for name, parameter in signature.parameters.items():
        if parameter.kind is parameter.VAR_KEYWORD:
            bound.arguments[name] = rest
        elif name in rest:
            bound.arguments[name] = rest.pop(name)
    return list(bound.args), bound.kwargs


@dataclass(frozen=True)
class Envelope:
    """Everything about a new job but its payload."""

    subject: str
    key: str | None = None
    run_at: datetime | None = None
    unique_key: str | None = None
    headers: Mapping[str, str] | None = None

    def statement(self, payload: Any) -> tuple[str, Params]:
        shared = "%s::text, %s::text::json, key => %s::text, headers => %s::text::json"
        headers = json.dumps(dict(self.headers)) if self.headers else None
        params = [self.subject, json.dumps(payload, allow_nan=False), self.key, headers]
        if self.run_at is None:
            return f"SELECT jetbox.enqueue({shared}, unique_key => %s::text)::text", [*params, self.unique_key]
        if self.unique_key is not None:
            raise JetboxError(f"{self.subject}: a scheduled job cannot be unique: remove its time or its unique key")
        run_at = self.run_at.astimezone().isoformat()  # a naive datetime is local time
        return f"SELECT jetbox.schedule({shared}, run_at => %s::text::timestamptz)::text", [*params, run_at]


@dataclass(frozen=True)
class Task(Generic[Tx, P]):
    """A kind of job, as returned by the decorators Jetbox.job and Jetbox.transactional."""

    _db: Database[Tx] | AsyncDatabase[Tx]
    _signature: inspect.Signature
    _envelope: Envelope

    @property
    def subject(self) -> str:
        return self._envelope.subject

    def using(
        self,
        *,
        key: str | None = None,
        run_at: datetime | None = None,
        unique_key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Self:
        """Return a copy that enqueues jobs with these settings."""
        given: dict[str, Any] = {"key": key, "run_at": run_at, "unique_key": unique_key, "headers": headers}
        return replace(self, _envelope=replace(self._envelope, **{k: v for k, v in given.items() if v is not None}))

    def enqueue(self, tx: Tx, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Enqueue a job as part of the transaction tx, and return its ID. The job runs only if tx commits."""
        return query(self._db, tx, *self._envelope.statement(to_payload(self._signature, args, kwargs)))[0]

    async def aenqueue(self, tx: Tx, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Like enqueue, for an asynchronous adapter."""
        return (await aquery(self._db, tx, *self._envelope.statement(to_payload(self._signature, args, kwargs))))[0]
