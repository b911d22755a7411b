"""Only the system checks import this module, as they import the views of a project."""

from typing import Any

from django.dispatch import receiver

from .tasks.modes import ordered

urlpatterns: list[Any] = []


@receiver(ordered)
def book(**kwargs: Any) -> str:
    return "booked"
