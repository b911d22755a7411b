"""Calls the application's functions from jetbox's own threads."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from concurrent.futures import wait
from contextvars import ContextVar, copy_context
from typing import Any

from ._coroutines import T, in_thread
from ._daemon import warn_once

TIMEOUT: float = 10  # seconds for a password function or an asynchronous on_error

application_loop: ContextVar[asyncio.AbstractEventLoop | None] = ContextVar("jetbox_loop", default=None)
"""Set in the threads that work for an event loop. Clients such as Azure's credentials work on only one loop."""


async def limited(awaitable: Awaitable[T]) -> T:
    async with asyncio.timeout(TIMEOUT):
        return await awaitable


def on_application_loop(awaitable: Awaitable[T]) -> T:
    """Block until awaitable has finished on the application's event loop. It is cancelled after TIMEOUT."""
    if loop := application_loop.get():
        return asyncio.run_coroutine_threadsafe(limited(awaitable), loop).result()
    warn_once(
        "an asynchronous function for the database connection is running on a temporary event loop, which breaks "
        "any client that the function reuses between calls: "
        "await amigrate instead of calling migrate, or pass a synchronous function as url"
    )
    return in_thread(lambda: asyncio.run(limited(awaitable))).result()


def resolved(value: Any) -> Any:
    """Return the current value of a setting that may be a function or a coroutine function."""
    value = value() if callable(value) else value
    return on_application_loop(value) if inspect.isawaitable(value) else value


def with_timeout(function: Callable[[], T]) -> T:
    """Call function, or raise TimeoutError after TIMEOUT. A call that hangs is left behind in its thread."""
    context = copy_context()
    call = in_thread(lambda: context.run(function))
    if not wait([call], TIMEOUT).done:
        raise TimeoutError
    return call.result()


def is_async_callback(callback: object) -> bool:
    """Report whether callback is a coroutine function, or was made with asynccontextmanager."""
    inner = inspect.unwrap(callback) if callable(callback) else None
    return inspect.iscoroutinefunction(callback) or inspect.isasyncgenfunction(inner)
