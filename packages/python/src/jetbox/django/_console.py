"""Shows the worker's log on the console, unless LOGGING already does."""

import logging
import shlex
import sys

from .._daemon import logger
from ._framework import PACKAGE


def show_logs() -> None:
    if not logger.hasHandlers():
        logger.addHandler(logging.StreamHandler())
        logger.setLevel(logging.INFO)
    tasks = logging.getLogger(PACKAGE)
    if not _prints_errors(tasks):  # Django's own console handler is silent unless DEBUG is set
        console = logging.StreamHandler()
        console.setLevel(logging.WARNING)
        tasks.addHandler(console)


def _prints_errors(log: logging.Logger) -> bool:
    record = log.makeRecord(PACKAGE, logging.ERROR, "", 0, "", (), None)
    if any(getattr(h, "stream", None) in (sys.stdout, sys.stderr) and h.filter(record) for h in log.handlers):
        return True
    return bool(log.propagate and log.parent and _prints_errors(log.parent))


def jetbox_command(backend: str) -> str:
    """Return the command line that runs jetbox's commands for a backend of this project."""
    program = ["-m", "django"] if sys.argv[0].endswith("__main__.py") else [sys.argv[0]]
    selection = [] if backend == "default" else ["--backend", backend]
    return shlex.join(["python", *program, "jetbox", *selection])
