"""Jobs: their options, and what a handler knows about them."""

import re
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, TypedDict
from zoneinfo import ZoneInfo

from ._outcomes import Cancelled

EXPIRY_HEADER = "Job-Expires-At"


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
    expires_at: datetime | None = None
    """The time after which no attempt starts, or None if the job does not expire."""
    priority: int = 0
    """From -100 to 100. It is 0 if the job has none."""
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
    burst: int
    """How many jobs may start together under a rate limit. The default is 1."""
    override: bool
    """Lets this rule switch off the order and the limits of a wider rule."""


class Options(Rule, total=False):
    """The options that Django's tasks share with other jobs. Durations are strings such as "90s", "1h30m" or "3d"."""

    listen: Sequence[str]
    """The events for which publish enqueues this job, such as "orders.placed" or "orders.>"."""
    cron: str
    """Enqueues the job periodically, without arguments."""
    time_zone: str | ZoneInfo
    timeout: str
    """The limit for one attempt. The default is ten minutes, or 30 seconds for a transactional job."""
    give_up_after: str
    """How long a failing job is retried. By default, its last attempt starts within 23 hours of the first."""
    max_attempts: int
    retry_delay: str
    """The delay before the first retry, which doubles with each further retry. The default is one second."""
    max_retry_delay: str


def parse_time(text: str | None) -> datetime | None:
    return datetime.fromisoformat(text) if text else None
