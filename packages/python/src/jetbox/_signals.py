"""Handles SIGINT and SIGTERM in the worker, but not in the processes that its jobs fork."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

_DEFAULTS: dict[int, Any] = {signal.SIGINT: signal.default_int_handler, signal.SIGTERM: signal.SIG_DFL}
_handling = threading.Event()
_forking = threading.local()


@contextmanager
def handled(stop: Callable[[], object]) -> Iterator[None]:
    """Call stop on either signal, and exit immediately on a second Ctrl-C. Only the main thread can do this."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    stopping = False

    def handle(number: int, frame: object) -> None:
        nonlocal stopping
        if stopping and number == signal.SIGINT:
            os._exit(130)
        stopping = True
        stop()

    previous = {number: signal.signal(number, handle) for number in _DEFAULTS}
    _handling.set()
    try:
        yield
    finally:
        _handling.clear()
        for number, handler in previous.items():
            signal.signal(number, handler)


def _block() -> None:
    # A signal that arrived before the child had reset its handlers would be lost.
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _DEFAULTS) if _handling.is_set() else None


def _unblock() -> None:
    if _forking.mask is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _reset() -> None:
    if _forking.mask is not None:
        _handling.clear()
        signal.set_wakeup_fd(-1)
        for number, handler in _DEFAULTS.items():
            signal.signal(number, handler)
    _unblock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_reset)
