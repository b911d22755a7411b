"""Runs each job in one of several child processes.

The children are new interpreters, because a forked child would share the connections that the application has opened.
"""

import json
import multiprocessing
import queue
import select
import signal
import sys
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from typing import Any

from . import _child
from ._attempt import Attempt, Handlers, Send
from ._coroutines import in_thread
from ._monitor import Monitor
from ._outcomes import Deferred, JetboxError, Permanent, ProcessDied, failure

_GRACE = 1  # seconds for a cancelled job to stop by itself
_EXIT_TIMEOUT = 5  # seconds for an idle child to run its exit handlers
_POLL = 0.1
_STARTS = 3  # a child can be killed while it is starting, but repeated failures mean that the application is broken
_reaping = threading.Lock()  # starting a process also collects the exit codes of the others


@dataclass(frozen=True)
class ProcessOptions:
    count: int
    max_jobs: int | None
    load: _child.Loader


class _Child:
    def __init__(self, handlers: Handlers, load: _child.Loader) -> None:
        context = multiprocessing.get_context("spawn")
        modules = list(dict.fromkeys(job.parameters.handler.__module__ for job in handlers.jobs.values()))
        self._pipe, theirs = context.Pipe()
        arguments = (theirs, load, modules, list(handlers.jobs))
        self._process = context.Process(target=_child.main, args=arguments, name=_child.NAME)
        with theirs, _reaping:
            self._process.start()
        self.jobs = 0
        self._has_input: Callable[[], object] = partial(self._pipe.poll, _POLL)
        if sys.platform == "linux":  # Connection.poll builds a selector for each call, which slows short jobs down
            poller = select.poll()
            poller.register(self._pipe, select.POLLIN)
            self._has_input = partial(poller.poll, _POLL * 1000)

    def is_alive(self) -> bool:
        with _reaping:
            return self._process.is_alive()

    def send(self, line: Mapping[str, Any]) -> None:
        with suppress(OSError):  # receive reports that the child has died
            self._pipe.send_bytes(json.dumps(line).encode())

    def receive(self) -> str | None:
        """Return the next line, or None after a short time. Raises ProcessDied."""
        with suppress(EOFError, OSError):
            if self._has_input():
                return self._pipe.recv_bytes().decode()
            if self.is_alive() or self._has_input():  # the pipe outlives the child if a job has forked
                return None
        code = self.end(_GRACE)
        if code >= 0:
            raise ProcessDied(f"the process exited with status {code}")
        name = next((known.name for known in signal.Signals if known == -code), f"signal {-code}")
        raise ProcessDied(f"the process was killed by {name}")

    def end(self, timeout: float) -> int:
        """Kill the child unless it exits within timeout, and return its exit code."""
        if not self._pipe.closed and self._process.pid:
            deadline = time.monotonic() + timeout
            while self.is_alive() and time.monotonic() < deadline:
                time.sleep(0.01)
            _child.kill(self._process.pid)
            with _reaping:
                self._process.kill()
                self._process.join()
            self._pipe.close()
        return self._process.exitcode or 0


class Processes:
    """Each child has a thread that passes jobs to it and replaces it. stop is called if no child can be started."""

    def __init__(
        self, handlers: Handlers, send: Send, monitor: Monitor, options: ProcessOptions, stop: Callable[[], None]
    ) -> None:
        self._handlers, self._send, self._monitor, self._options = handlers, send, monitor, options
        self._calls: queue.SimpleQueue[int | None] = queue.SimpleQueue()
        self._waiting: dict[int, Mapping[str, Any]] = {}  # the thread that removes a job must end its call
        self._cancelled: dict[int, threading.Event] = {}
        self._closed = False
        self._ready = [threading.Event() for _ in range(options.count)]
        self._supervisors: list[Future[None]] = [in_thread(partial(self._supervise, e, stop)) for e in self._ready]

    def wait_until_ready(self) -> None:
        for ready in self._ready:
            ready.wait()

    def start(self, line: Mapping[str, Any]) -> None:
        self._cancelled[line["call"]] = threading.Event()
        self._waiting[line["call"]] = line
        self._calls.put(line["call"])

    def cancel(self, call: int) -> None:
        if line := self._waiting.pop(call, None):
            self._fail(line, Deferred("the job was stopped before it had started"))
        elif cancelled := self._cancelled.get(call):
            cancelled.set()

    def close(self) -> None:
        """End the children. Raises if one of them could not be started."""
        self._closed = True
        self._calls.put(None)
        for error in [supervisor.exception() for supervisor in self._supervisors]:
            if error:
                raise error

    def _supervise(self, ready: threading.Event, stop: Callable[[], None]) -> None:
        try:
            while child := self._spawn(_STARTS if ready.is_set() else 1):
                ready.set()
                try:
                    self._feed(child)
                finally:
                    child.send({"type": "stop"})
                    child.end(_EXIT_TIMEOUT)
        except BaseException:
            stop()
            raise
        finally:
            ready.set()

    def _spawn(self, tries: int) -> _Child | None:
        """Return a child that is ready, or None after close."""
        if self._closed:
            return None
        child = _Child(self._handlers, self._options.load)
        try:
            while not child.receive():
                if self._closed:
                    child.end(0)
                    return None
        except ProcessDied as error:
            if tries > 1 or self._closed:
                return self._spawn(tries - 1)
            raise JetboxError(f"a child process could not start ({error}): fix the error that it printed") from None
        return child

    def _feed(self, child: _Child) -> None:
        while child.jobs != self._options.max_jobs and child.is_alive():
            if (call := self._calls.get()) is None:
                return self._calls.put(None)  # for the next thread
            if line := self._waiting.pop(call, None):
                self._run(child, line)

    def _run(self, child: _Child, line: Mapping[str, Any]) -> None:
        call, started, deadline = line["call"], None, None
        child.jobs += 1
        child.send(line)
        try:
            while True:
                if not deadline and self._cancelled[call].is_set():
                    deadline = time.monotonic() + _GRACE
                    child.send({"type": "cancel", "call": call})
                if self._closed or (deadline and time.monotonic() > deadline):
                    child.end(0)
                    raise ProcessDied("the job has timed out or was stopped, so its process was killed")
                if not (raw := child.receive()):
                    continue
                reply = json.loads(raw)
                if reply["type"] == "started":
                    started = reply
                elif reply["type"] not in ("progress", "cursor"):
                    if deadline:  # an asynchronous job may have left a thread running
                        child.end(0)
                    del self._cancelled[call]
                    return self._send(raw)
                self._send(raw)
        except ProcessDied as error:
            if started:
                Context().run(self._report_death, line, started["xid"], error)
            else:
                self._fail(line, Deferred(str(error)))

    def _report_death(self, line: Mapping[str, Any], xid: str, error: Exception) -> None:
        if xid:
            self._monitor.terminate(xid)  # a running statement would keep its locks
            if self._monitor.has_committed(xid):  # the daemon ignores this reply if the answer was committed too
                return self._fail(line, Permanent(f"{error} after its transaction had committed, so it is not retried"))
        attempt = Attempt(self._handlers, line, self._send, None)
        try:
            with attempt.definition.observe(attempt):
                raise error
        except Exception as raised:
            attempt.report(raised)
        self._fail(line, error)

    def _fail(self, line: Mapping[str, Any], error: Exception) -> None:
        del self._cancelled[line["call"]]
        self._send(json.dumps({"call": line["call"]} | failure(error)))
