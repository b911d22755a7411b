"""Runs the jetbox binary."""

import json
import logging
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path

from ._outcomes import JetboxError

logger = logging.getLogger("jetbox")
warn_once = cache(logger.warning)  # once per process for the same arguments

_LEVELS = {"DEBUG": logging.DEBUG, "WARN": logging.WARNING, "ERROR": logging.ERROR}


def binary() -> str:
    """Return the path of the jetbox binary."""
    bundled = Path(__file__).parent / "bin" / ("jetbox.exe" if sys.platform == "win32" else "jetbox")
    path = os.environ.get("JETBOX_BINARY") or str(bundled)
    if not os.access(path, os.X_OK):
        raise JetboxError(
            f"the jetbox binary {path} is missing or not executable: run `pip install --force-reinstall jetbox` "
            "on this platform, or set JETBOX_BINARY to the path of the binary"
        )
    return path


class Daemon:
    """A running binary, whose log goes to the logger named jetbox."""

    def __init__(self, args: list[str], env: Mapping[str, str]) -> None:
        env = {**os.environ, "LOG_LEVEL": "info", "DATABASE_URL_FILE": "", **env, "LOG_FORMAT": "json"}
        pipe = subprocess.PIPE
        self._process = subprocess.Popen([binary(), *args], env=env, stdin=pipe, stdout=pipe, stderr=pipe)
        self._writing = threading.Lock()
        self._fatal: list[str] = []

    def send(self, line: str) -> None:
        stdin = self._process.stdin
        assert stdin
        # A write fails only if the process has exited, which wait reports.
        with self._writing, suppress(OSError, ValueError):
            stdin.write(line.encode() + b"\n")
            stdin.flush()

    def wait(self, receive: Callable[[bytes], None]) -> None:
        """Pass each line of the output to receive until the process exits, and raise if it has failed."""
        log = threading.Thread(target=self._forward_log, name="jetbox-log", daemon=True)
        log.start()
        try:
            for line in self._process.stdout or ():
                if line.endswith(b"\n"):  # otherwise the process was killed while it was writing
                    receive(line)
        except BaseException:
            self._process.kill()
            raise
        finally:
            code = self._process.wait()
            log.join()
            with self._writing, suppress(OSError):
                self._process.__exit__(None, None, None)  # closes the pipes
        if code:
            reason = "\n".join(self._fatal).removeprefix("jetbox: ")
            raise JetboxError(reason or f"the jetbox process exited with status {code}")

    def _forward_log(self) -> None:
        for raw in self._process.stderr or ():
            line = raw.decode(errors="replace").rstrip()
            if line.startswith(("jetbox: ", "panic: ")) or (self._fatal and not line.startswith("{")):
                self._fatal.append(line)
                continue
            try:
                entry = dict(json.loads(line))
            except (TypeError, ValueError):
                entry = {"msg": line}  # migrations print plain text
            fields = [f"{name}={value!r}" for name, value in entry.items() if name not in ("time", "level", "msg")]
            level = _LEVELS.get(entry.get("level", "").upper(), logging.INFO)
            logger.log(level, " ".join([entry.get("msg", ""), *fields]))
