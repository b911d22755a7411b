"""Jobs: their options, and what a handler knows about them."""

import json
import re
import threading
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, TypedDict

from ._arguments import Parameters
from ._daemon import logger
from ._outcomes import Cancelled, Declined, Permanent
from ._types import to_plain

if TYPE_CHECKING:
    from ._attempt import Attempt
    from ._task import Task

_MAX_RESULT = 900_000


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
    enqueued_at: datetime | None = None
    """When the job was enqueued, or when it was due if it was scheduled. None if that is unknown."""
    batch: Mapping[str, Any] | None = None
    """For a job that was enqueued with after: the counts total, done, dead, cancelled and expired."""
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


class Rule(TypedDict, total=False):
    """The order and the limits of jobs, across all workers."""

    ordered: bool
    """Runs jobs with the same key one at a time, in the order in which they were enqueued."""
    skip_dead: bool
    """Continues an ordered key after a dead letter, which otherwise blocks it."""
    fair: bool
    """Serves keys in round-robin order, so that a key with many jobs does not delay the others."""
    at_once: int
    at_once_per_key: int
    per_second: float
    per_second_per_key: float


class Options(Rule, total=False):
    """The options that Django's tasks share with other jobs. Durations are strings such as "90s", "1h30m" or "3d"."""

    cron: str
    """Enqueues the job periodically, without arguments."""
    time_zone: str
    timeout: str
    """The limit for one attempt. The default is 30 seconds."""
    give_up_after: str
    """How long a failing job is retried. The default is one day."""
    max_attempts: int
    retry_delay: str
    """The delay before the first retry, which doubles with each further retry. The default is one second."""
    max_retry_delay: str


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
    parameters: Parameters
    call: Callable[["Attempt", Any], Any]  # the second argument is the transaction, or None
    observe: Callable[["Attempt"], AbstractContextManager[object]] = nullcontext  # encloses the transaction

    @property
    def subject(self) -> str:
        return f"jobs.{self.name}"

    @property
    def queue(self) -> str:
        return str(self.options.get("queue", "default"))

    def next_step(self, result: Any) -> str | None:
        """Return the subject of the job that follows result."""
        return self.options.get("on_declined" if isinstance(result, Declined) else "next")

    def encode(self, result: Any) -> str:
        """Encode a result. If it cannot be stored, the job fails only if a next step needs it."""
        value = result.result if isinstance(result, Declined) else result
        try:
            text = json.dumps(value, allow_nan=False, default=to_plain if self.parameters.typed else None)
        except Exception as error:  # a serializer of the application can raise anything, and a retry would not help
            fix = "return a value that json.dumps accepts"
            if not self.next_step(result):
                logger.warning("the result of job %s cannot be serialized, so it is not stored: %s", self.name, fix)
                return '{"unencodable":true}'
            raise Permanent(
                f"the handler has finished, but its result cannot be passed to the next job: {fix}"
            ) from error
        if len(text) + (len('{"jetbox.declined" : }') if isinstance(result, Declined) else 0) <= _MAX_RESULT:
            return text
        if self.next_step(result):
            raise Permanent(f"the result is larger than {_MAX_RESULT} bytes: store it elsewhere and return a reference")
        return json.dumps({"truncated": True, "beginning": text[:1000]}) if self.transactional else text


def parse_time(text: str | None) -> datetime | None:
    return datetime.fromisoformat(text) if text else None
