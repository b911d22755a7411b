"""Chooses where the daemon's connection string comes from, and keeps it current if its password changes."""

import os
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ._callbacks import resolved, with_timeout
from ._connection import TLS_LEVELS, CannotPass, tls_of_url
from ._daemon import logger
from ._database import adapter
from ._outcomes import JetboxError

URL = str | Callable[[], Any]

_REFRESH = 15  # seconds


@dataclass(frozen=True)
class Source:
    url: str
    refresh: Callable[[], str] | None = None  # returns url with the current password
    is_adapter: bool = False


def choose_source(db: Any, url: URL | None) -> Source:
    """Use the option url, or else the adapter's settings, or else DATABASE_URL if that is as secure as they are."""
    if url:
        return Source(resolved(url), (lambda: resolved(url)) if callable(url) else None)
    try:
        return Source(db.url(), db.url if adapter(db)._has_password_function() else None, is_adapter=True)
    except CannotPass as error:
        if not (fallback := os.environ.get("DATABASE_URL")) or error.tls is None:
            raise
        if TLS_LEVELS.index(tls_of_url(fallback)) < TLS_LEVELS.index(error.tls):
            raise JetboxError(f"{error}. DATABASE_URL is used instead only if it has sslmode={error.tls}") from error
        logger.warning(
            "the connection setting %s cannot be passed on to the jetbox daemon, which uses DATABASE_URL instead: "
            "set the option url to choose its connection",
            error.setting,
        )
        return Source(fallback)


def first_source(choose: Callable[[], Source], stopped: threading.Event) -> Source | None:
    """Call choose until it returns in time. Returns None if the worker is stopped before that."""
    while True:
        try:
            return with_timeout(choose)
        except TimeoutError:
            logger.warning("could not get the database password (TimeoutError), so the function is called again")
        if stopped.wait(1):
            return None


@contextmanager
def variables(source: Source) -> Iterator[dict[str, str]]:
    """Yield the daemon's variables for source. For each new connection, it rereads the password from a file."""
    if not source.refresh or not (temporary := _private_directory()):
        yield {"DATABASE_URL": source.url}
        return
    with temporary as directory:
        file, stopped, writing = Path(directory, "url"), threading.Event(), threading.Lock()
        _write(file, source.url)

        def keep_current(refresh: Callable[[], str]) -> None:
            while not stopped.wait(_REFRESH):
                try:
                    url = with_timeout(refresh)
                    with writing:
                        if not stopped.is_set():
                            _write(file, url)
                except Exception as error:  # its message may contain a secret
                    kind = type(error.__cause__ or error).__name__
                    logger.warning("could not get a new database password (%s), so the daemon keeps the last one", kind)

        arguments = [keep_current, source.refresh]
        threading.Thread(target=copy_context().run, args=arguments, name="jetbox-password", daemon=True).start()
        try:
            yield {"DATABASE_URL": "", "DATABASE_URL_FILE": str(file)}
        finally:
            with writing:
                stopped.set()


def _private_directory() -> tempfile.TemporaryDirectory[str] | None:
    try:
        return tempfile.TemporaryDirectory(prefix="jetbox-")
    except OSError as error:
        logger.warning(
            "the daemon will keep its first database password (%s): set TMPDIR to a writable directory", error
        )
        return None


def _write(file: Path, url: str) -> None:
    new = file.with_suffix(".new")
    new.touch(0o600)
    new.write_text(url, encoding="utf-8")
    new.replace(file)
