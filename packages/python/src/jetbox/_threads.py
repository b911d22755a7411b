"""Runs jobs in this process: synchronous handlers in threads, and the others on the event loop."""

import asyncio
import json
import queue
import threading
import time
from collections.abc import Callable, Mapping
from contextvars import Context
from typing import Any

from ._attempt import Attempt, Handlers, Send
from ._coroutines import complete
from ._outcomes import Declined, Deferred, failure

_PAUSE = 0.5  # seconds for which a job without a connection keeps its slot, so that the worker slows down


class Threads:
    """An unbounded thread pool; the daemon limits concurrency.

    If inline is True, start() runs synchronous jobs in the calling thread instead.
    """

    def __init__(
        self, handlers: Handlers, send: Send, loop: asyncio.AbstractEventLoop, *, inline: bool = False
    ) -> None:
        self._handlers, self._send, self._loop, self._inline = handlers, send, loop, inline
        self._work: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)
        self._running: dict[int, Attempt] = {}
        self._last_cancelled: int | None = None  # in a child process, a cancellation can arrive before its job
        self._tasks: set[asyncio.Task[None]] = set()  # the loop has only weak references

    def start(self, line: Mapping[str, Any]) -> None:
        call = line["call"]
        attempt = self._running[call] = Attempt(self._handlers, line, self._send, self._loop)
        if call == self._last_cancelled:
            attempt.cancel()
        if attempt.definition.is_async:
            self._loop.call_soon_threadsafe(self._create_task, call, attempt)
        elif self._inline:
            Context().run(complete, self._run(call, attempt))
        else:
            self._work.put(lambda: Context().run(complete, self._run(call, attempt)))
            if not self._idle.acquire(blocking=False):
                threading.Thread(target=self._serve, name="jetbox-job", daemon=True).start()

    def cancel(self, call: int) -> None:
        self._last_cancelled = call
        if attempt := self._running.get(call):
            attempt.cancel()

    def close(self) -> None:
        self._work.put(None)
        for call in list(self._running):
            self.cancel(call)

    def _serve(self) -> None:
        while work := self._work.get():
            work()
        self._work.put(None)  # for the next thread

    def _create_task(self, call: int, attempt: Attempt) -> None:
        task = Context().run(self._loop.create_task, self._run(call, attempt))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run(self, call: int, attempt: Attempt) -> None:
        try:
            await attempt.run()
            kind = "declined" if isinstance(attempt.result, Declined) else "done"
            reply = f'{{"type":"{kind}","call":{call},"result":{attempt.encoded}}}'
        except BaseException as error:  # even after sys.exit() or a cancellation, the daemon waits for a reply
            await attempt.report(error)
            reply = json.dumps({"call": call} | failure(error))
            if isinstance(error, Deferred) and attempt.definition.is_async:
                await asyncio.sleep(_PAUSE)
            elif isinstance(error, Deferred):
                time.sleep(_PAUSE)
        del self._running[call]
        if not attempt.definition.is_async:
            self._idle.release()  # before the reply, because an extra thread would open an extra connection in Django
        self._send(reply)
