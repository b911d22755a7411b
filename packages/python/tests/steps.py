"""Runs the steps that integration/packages_transactions_test.go describes."""

import asyncio
import os
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any

from behavior import OutOfStock

from jetbox._coroutines import complete


class Steps:
    """Unless it is asynchronous, its coroutines never suspend."""

    def __init__(self, execute: Callable[[Any, str], Any], *, asynchronous: bool) -> None:
        self._call, self._asynchronous = execute, asynchronous
        self._kept: Any = None
        self._tasks: list[asyncio.Task[None]] = []

    async def run(self, tx: Any, steps: list[str]) -> object:
        for step in steps:
            match step.split(" ", 1):
                case ["throw"]:
                    raise OutOfStock("nothing is left")
                case ["pause"]:
                    await self._sleep(0.3)
                case ["hang"]:
                    while not Path(os.environ["TMPDIR"], "release").exists():
                        with suppress(asyncio.CancelledError):
                            await self._sleep(0.1)
                case ["huge"]:
                    return "x" * 1_000_000
                case ["keep"]:
                    self._kept = tx
                case ["try", sql]:
                    await self._try(tx, sql)
                case ["kept", sql]:
                    await self._try(self._kept, sql)
                case ["race", sql]:
                    await self._execute(tx, "SELECT 1")  # a session refuses concurrent use before its first statement
                    self._in_background(self._try(tx, sql, times=1_000_000))
                case ["stray", sql]:
                    self._in_background(self._try(tx, sql))
                case _:
                    await self._execute(tx, step)
        return None

    async def _execute(self, tx: Any, sql: str) -> None:
        result = self._call(tx, sql)
        if self._asynchronous:
            await result

    async def _try(self, tx: Any, sql: str, times: int = 1) -> None:
        with suppress(Exception):
            for _ in range(times):
                await self._sleep(0.0001)
                await self._execute(tx, sql)

    async def _sleep(self, seconds: float) -> None:
        if self._asynchronous:
            await asyncio.sleep(seconds)
        else:
            time.sleep(seconds)

    def _in_background(self, work: Coroutine[Any, Any, None]) -> None:
        if self._asynchronous:
            self._tasks.append(asyncio.create_task(work))
        else:
            threading.Thread(target=complete, args=[work], daemon=True).start()
