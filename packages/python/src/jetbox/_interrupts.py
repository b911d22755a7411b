"""Raises an exception in a synchronous job that has been cancelled. This needs the main thread of a child process."""

import _thread
import signal
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from ._definition import Call
from ._outcomes import Cancelled, Interrupted

_GRACE = 1  # seconds for a job to stop by itself


class Interrupter:
    """Interrupts at most one job, because the worker replaces a child after any cancellation."""

    def __init__(self) -> None:
        self._running: Call | None = None  # only while the application's own code is running
        self._due = False
        self._raised: Interrupted | None = None

    def call(self, handler: Callable[[Call, Any], Any], attempt: Call, tx: Any) -> Any:
        """Call handler, which may be interrupted."""
        try:
            self._running = attempt
            self.raise_if_due()
            result = handler(attempt, tx)
        finally:
            self._running = None
        if self._raised:  # the handler has caught it, for example with `except Exception`, and so has skipped some work
            raise self._raised
        return result

    def raise_if_due(self) -> None:
        """The handler for SIGTERM, which otherwise has no effect."""
        if self._due and self._running:
            self._due = False
            if not isinstance(sys.exception(), Cancelled):  # otherwise the job is already cleaning up
                self._raised = Interrupted("the job has timed out or was stopped")
                raise self._raised

    def interrupt(self, cancel_statements: Callable[[], None]) -> None:
        """Interrupt the job unless it stops by itself. This blocks, so it needs a thread of its own."""
        time.sleep(_GRACE)
        if (attempt := self._running) and (task := attempt.inner_task):
            task.get_loop().call_soon_threadsafe(task.cancel)
            time.sleep(2 * _GRACE)  # the main thread may still be running synchronous code for the coroutine
        self._due = True
        if sys.platform == "win32":
            _thread.interrupt_main(signal.SIGTERM)
        else:
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
        time.sleep(_GRACE / 2)
        if self._due and self._running:  # psycopg2 does not return to the interpreter until its statement has ended
            cancel_statements()
