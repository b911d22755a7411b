"""The ways in which a job can end, other than with a result or an ordinary exception."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


class JetboxError(Exception):
    """A problem with jetbox's setup or its daemon, as opposed to a failure of a job."""


class Permanent(Exception):
    """Raise this if retrying cannot help. The job becomes a dead letter immediately."""


class RetryAfter(Exception):
    """Raise this to fail the attempt and choose the delay before the next one."""

    def __init__(self, seconds: float, message: str) -> None:
        super().__init__(message)
        self.seconds = float(seconds)


class Snooze(Exception):
    """Raise this to run the job again later. It uses no attempt, and the job's transaction is rolled back."""

    def __init__(self, seconds: float) -> None:
        super().__init__(f"the job was snoozed for {seconds} seconds")
        self.seconds = float(seconds)


class Cancelled(Exception):
    """The job has timed out or was cancelled, or the worker can no longer wait for it."""


class AlreadyEnded(Exception):
    """The job has ended in another way, so its transaction is rolled back and the daemon ignores the reply."""


@dataclass(frozen=True)
class Declined:
    """Return this for a refusal, such as a declined card. The job commits, and on_declined replaces next."""

    result: Any = None


def next_step(result: Any, options: Mapping[str, Any]) -> str | None:
    """Return the subject of the job that follows result."""
    return options.get("on_declined" if isinstance(result, Declined) else "next")


def encode(result: Any, options: Mapping[str, Any]) -> str:
    """Encode a result. A result that is not JSON fails the job only if a next step needs it. A retry would not help."""
    try:
        return json.dumps(result.result if isinstance(result, Declined) else result, allow_nan=False)
    except (TypeError, ValueError) as error:
        if not next_step(result, options):
            return '{"unencodable":true}'
        raise Permanent(
            "the handler has finished, but its result cannot be passed to the next job: "
            "return a value that json.dumps accepts"
        ) from error
