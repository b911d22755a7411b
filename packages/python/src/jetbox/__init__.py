"""Background jobs on Postgres that are enqueued in your transaction and commit exactly once.

The adapters are in jetbox.psycopg and jetbox.sqlalchemy, and the backend for django.tasks is in jetbox.django.
"""

from ._app import Jetbox
from ._database import AsyncDatabase, Database
from ._enqueue import EnqueueOptions, NewJob
from ._job import Job, Rule
from ._outcomes import Cancelled, Declined, Interrupted, JetboxError, Permanent, ProcessDied, RetryAfter, Snooze
from ._status import FailedAttempt, JobStatus
from ._task import JobOptions, Task
from ._testing import EnqueuedJob

__all__ = [
    "AsyncDatabase",
    "Cancelled",
    "Database",
    "Declined",
    "EnqueueOptions",
    "EnqueuedJob",
    "FailedAttempt",
    "Interrupted",
    "Jetbox",
    "JetboxError",
    "Job",
    "JobOptions",
    "JobStatus",
    "NewJob",
    "Permanent",
    "ProcessDied",
    "RetryAfter",
    "Rule",
    "Snooze",
    "Task",
]
