"""A priority travels in a header. It only has an effect if the job's rule has a limit."""

import re
from collections.abc import Mapping

from ._outcomes import JetboxError

PRIORITY_HEADER = "Job-Priority"


def priority_of(headers: Mapping[str, str]) -> int:
    """Return a job's priority. Like the daemon, this counts an invalid header as 0."""
    text = headers.get(PRIORITY_HEADER, "")
    return int(text) if re.fullmatch(r"-?(100|[0-9]{1,2})", text) else 0


def priority_headers(priority: int | None) -> dict[str, str]:
    return {} if priority is None else {PRIORITY_HEADER: str(int(priority))}  # it may be an IntEnum


def check_priority(name: str, priority: object, fix: str | None) -> None:
    """Refuse a priority that is invalid or has no effect. If the job has no limit, fix says how to add one."""
    if priority is None:
        return
    if isinstance(priority, bool) or not isinstance(priority, int) or abs(priority) > 100:
        raise JetboxError(f"the job {name} has the priority {priority!r}: use an integer from -100 to 100")
    if priority and fix:
        raise JetboxError(f"the priority of the job {name} has no effect without a limit: {fix}")
