"""The listeners that this process defines. With them, publish reaches a listener before a worker has stored it."""

import json
import re
from collections.abc import Mapping
from typing import Any

from ._config import matches
from ._outcomes import JetboxError


class Listeners:
    """Starts with the listeners in config, which has the format of jetbox.yaml."""

    def __init__(self, config: Mapping[str, Any]) -> None:
        worker = config.get("worker", {})
        self.program = str(worker.get("consumer") or "worker")
        """The name under which the worker stores its listeners."""
        self.subjects: set[str] = set()
        """The subjects of all handlers, including those that do not listen."""
        self._entries: list[tuple[str, dict[str, str]]] = []  # each listener, after its pattern's literal prefix
        for handler in worker.get("handlers", ()):
            self.add(str(handler.get("subject")), handler.get("listen"))

    def add(self, subject: str, listen: object) -> None:
        """Record the option listen of a handler."""
        self.subjects.add(subject)
        if listen is None:
            return
        if not isinstance(listen, list | tuple) or not all(isinstance(pattern, str) for pattern in listen):
            raise JetboxError(
                f"the option listen of the job {subject.removeprefix('jobs.')} is invalid: "
                'use a list of strings, such as ["orders.placed"]'
            )
        self._entries += [(re.split("[*>]", each)[0], {"subject": subject, "pattern": each}) for each in listen]

    def all(self) -> str | None:
        """Return the listeners in the format of jetbox.store_listeners, or None if there are none."""
        return json.dumps([listener for _, listener in self._entries]) if self._entries else None

    def matching(self, event: str) -> str | None:
        """Like all, but only the listeners that match the subject of an event."""
        found = [each for prefix, each in self._entries if event.startswith(prefix) and matches(each["pattern"], event)]
        return json.dumps(found) if found else None
