"""A URLconf with a task that no module named tasks imports. Only tests_events.py has its backend."""

from typing import Any

from jetbox.django import options

from .framework import task

urlpatterns: list[Any] = []


@task(backend="web")
@options(listen=["pages.viewed"])
def count() -> None: ...
