"""The main function of a child process, which runs one job at a time. It speaks the protocol of docs/stdio.md."""

import asyncio
import ctypes
import json
import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from importlib import import_module
from multiprocessing.connection import Connection

from ._attempt import Handlers
from ._coroutines import enter
from ._database import adapter
from ._monitor import Monitor
from ._outcomes import JetboxError
from ._signals import handled
from ._threads import Threads

Loader = Callable[[list[str]], Handlers]
"""Imports the application and the given modules in a new interpreter. It must be picklable."""

NAME = "jetbox-child"
IMPORTABLE = (
    "with processes, each child imports the application: create the Jetbox and its jobs at the top level of a module, "
    'and call run under `if __name__ == "__main__":`'
)
_PR_SET_PDEATHSIG = 1


def loader_for(app: object) -> Loader:
    """Return a loader that finds app in the module variable that holds it."""
    for module in sorted(sys.modules, key=lambda name: name.startswith("__")):  # the main module is the last resort
        for name, value in list(getattr(sys.modules[module], "__dict__", {}).items()):
            if value is app:
                return partial(_load, module, name)
    raise JetboxError(IMPORTABLE)


def _load(module: str, name: str, modules: list[str]) -> Handlers:
    for other in modules:
        import_module(other)
    if not hasattr(import_module(module), name):
        raise JetboxError(IMPORTABLE)
    handlers: Handlers = getattr(import_module(module), name)._handlers
    return handlers


def kill(pid: int) -> None:
    """Kill a child process, together with the processes that its jobs have started."""
    if sys.platform != "win32":
        with suppress(ProcessLookupError, PermissionError):  # they have all exited
            os.killpg(pid, signal.SIGKILL)


def main(pipe: Connection, load: Loader, modules: list[str], subjects: list[str]) -> None:
    if sys.platform != "win32":
        os.setsid()  # Ctrl-C reaches only the worker, which lets the jobs finish
        os.set_inheritable(pipe.fileno(), False)
    if sys.platform == "linux":  # unlike the end of the pipe, this also stops a job that never releases the GIL
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    multiprocessing.set_start_method(None, force=True)  # jobs get the platform's default, as they do in threads
    sending = threading.Lock()

    def send(line: str) -> None:
        with sending:
            pipe.send_bytes(line.encode())

    with handled(lambda: None):  # some supervisors send SIGTERM to every process
        handlers = load(modules)
        if missing := set(subjects) - handlers.jobs.keys():
            raise JetboxError(f"the job {min(missing).removeprefix('jobs.')} is missing: {IMPORTABLE}")
        loop, pool = asyncio.new_event_loop(), AsyncExitStack()
        monitor, threads = Monitor(handlers.db, loop), Threads(handlers, send, loop, grow=False)
        threading.Thread(target=loop.run_forever, name="jetbox-loop", daemon=True).start()
        threading.Thread(target=_listen, args=[pipe, threads], name="jetbox-pipe", daemon=True).start()
        monitor.run(enter(pool, adapter(handlers.db)._opened()))
        send('{"type":"ready"}')
        threads.serve()
        monitor.run(pool.aclose())


def _listen(pipe: Connection, threads: Threads) -> None:
    try:
        while True:
            line = json.loads(pipe.recv_bytes())
            if line["type"] == "job":
                threads.start(line)
            elif line["type"] == "cancel":
                threads.cancel(line["call"])
            else:
                threads.close()
    except (EOFError, OSError):  # the worker has died
        kill(os.getpid())
        os._exit(1)
