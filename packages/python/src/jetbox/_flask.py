"""Flask-SQLAlchemy, whose engine and session belong to an application context."""

from contextlib import AbstractContextManager, nullcontext
from typing import Any

from sqlalchemy import Engine

from ._outcomes import JetboxError


class FlaskExtension:
    """Finds the application of a Flask-SQLAlchemy object, which an application factory may register late."""

    def __init__(self, db: Any) -> None:
        self._db = db
        self._chosen: Any = None

    @staticmethod
    def of(factory: Any) -> "FlaskExtension | None":
        """Return the extension that has created the sessionmaker factory, if any."""
        db = getattr(factory, "kw", {}).get("db")
        return FlaskExtension(db) if hasattr(db, "_app_engines") else None

    def _current(self) -> Any:
        from flask import current_app, has_app_context

        proxy: Any = current_app
        app = proxy._get_current_object() if has_app_context() else None
        return app if app and app in self._db._app_engines else None

    def choose_current(self) -> None:
        """Use the caller's application in threads that have no application context."""
        self._chosen = self._current() or self._chosen

    def _app(self) -> Any:
        if app := self._current() or self._chosen:
            return app
        if len(apps := list(self._db._app_engines)) != 1:
            raise JetboxError(
                f"Flask-SQLAlchemy has {len(apps)} applications, but jetbox needs one: create the application first, "
                "and start the worker inside `with app.app_context():`"
            )
        return apps[0]

    def engine(self) -> Engine | None:
        engine: Engine | None = self._db._app_engines[self._app()].get(None)
        return engine

    def engines(self) -> list[Engine]:
        """Return the engines of all applications."""
        return [engine for engines in self._db._app_engines.values() for engine in engines.values()]

    def context(self) -> AbstractContextManager[object]:
        """Open an application context, unless there is one."""
        return nullcontext() if self._current() else self._app().app_context()
