"""Background jobs on Postgres that are enqueued in your transaction and commit exactly once.

The adapters are in jetbox.psycopg and jetbox.sqlalchemy, and the backend for django.tasks is in jetbox.django.
"""

from ._app import Jetbox
from ._database import AsyncDatabase, Database
from ._job import Job, JobOptions, Task
from ._outcomes import Cancelled, Declined, JetboxError, Permanent, RetryAfter, Snooze
from ._testing import EnqueuedJob

__all__ = [
    "AsyncDatabase",
    "Cancelled",
    "Database",
    "Declined",
    "EnqueuedJob",
    "Jetbox",
    "JetboxError",
    "Job",
    "JobOptions",
    "Permanent",
    "RetryAfter",
    "Snooze",
    "Task",
]
