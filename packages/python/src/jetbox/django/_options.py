"""The options of a task that django.tasks does not support."""

from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any, TypeVar, Unpack
from zoneinfo import ZoneInfo

from django.conf import settings as django_settings
from django.utils.module_loading import import_string

from .._arguments import signature
from .._config import matches
from .._job import Options
from .._outcomes import JetboxError
from ._framework import Task

Function = TypeVar("Function", bound=Callable[..., Any])

SETTINGS = ("task_defaults", "task_options")
"""The keys of a backend's OPTIONS that give options to its tasks."""
STEPS = ("next", "on_declined", "on_dead")

_NOT_MERGED = "Events are never merged. For direct calls, use using(task, {})"
_NOT_FOR_LISTENERS = {
    "key": "Pass key= to publish, and use using(task, key=...) for direct calls",
    "unique": _NOT_MERGED.format("unique_key=..."),
    "wait": _NOT_MERGED.format("unique_key=..., wait=..."),
    "longest_wait": _NOT_MERGED.format("unique_key=..., wait=..., longest_wait=..."),
}
"""The options that only enqueue applies, each with its replacement for a task that listens to events."""

triggered: dict[str, str] = {}
"""Maps the path of each function that has the option cron or listen to that option's name."""


class InvalidOptions(JetboxError):
    """The options of a task are wrong, or are in the wrong place."""


class TaskOptions(Options, total=False):
    transactional: bool
    """Runs the task in an atomic block, which is committed exactly once."""
    key: str | None
    """The parameter whose value groups tasks for ordered and for the limits per key."""
    unique: str | None
    """The parameter by which a task is merged into a waiting task with the same value, unless that is None."""
    wait: str | None
    """Delays a unique task, so that its duplicates are merged into it."""
    longest_wait: str | None
    """Debounces: each duplicate replaces the arguments and restarts the wait, for at most this long in total."""
    next: Task
    """Runs after this task has succeeded, with its result as the arguments and the same key."""
    on_declined: Task
    on_dead: Task


def options(**given: Unpack[TaskOptions]) -> Callable[[Function], Function]:
    """Set the options of a task. Put this decorator below @task. Other backends ignore it."""

    def decorate(function: Function) -> Function:
        if isinstance(function, Task):
            raise InvalidOptions("@options is above @task: swap the two decorators")
        _check_names(function.__name__, function, given)
        function.__dict__["jetbox_options"] = given
        for option in given.keys() & {"cron", "listen"}:
            triggered[f"{function.__module__}.{function.__qualname__}"] = option
        return function

    return decorate


def options_of(task: Task, settings: Mapping[str, Any], *, import_steps: bool = True) -> dict[str, Any]:
    """Return the options of a task, given its backend's OPTIONS. Each source overrides the ones before it."""
    given = dict(settings.get("task_defaults", {}))
    for pattern, more in settings.get("task_options", {}).items():
        if matches(pattern, task.module_path):
            given |= more
    own = getattr(task.func, "jetbox_options", {})
    if given and import_steps:  # the decorator has already checked its own options
        given |= {step: import_string(given[step]) for step in STEPS if isinstance(given.get(step), str)}
        if getattr(given.get("on_dead"), "module_path", None) == task.module_path:  # it cannot follow itself
            del given["on_dead"]
        _check_names(task.module_path, task.func, given | own)
    return {**given, **own}


def time_zone_of(name: str, given: str | ZoneInfo | None) -> str | ZoneInfo:
    """Return the time zone of a task's schedule. The default is UTC, so a project in another zone has to choose."""
    zone = django_settings.TIME_ZONE
    if not given and zone != "UTC" and (not zone or ZoneInfo(zone).utcoffset(None) != timedelta(0)):
        raise JetboxError(
            f"the schedule of the task {name} has no time zone, and TIME_ZONE is not UTC: "
            f"set time_zone={zone!r}, or time_zone='UTC' if an existing schedule should keep its times"
        )
    return given or "UTC"


def _check_names(name: str, function: Callable[..., Any], given: Mapping[str, Any]) -> None:
    if unknown := given.keys() - TaskOptions.__optional_keys__:
        raise InvalidOptions(f"the task {name} has the unknown option {min(unknown)}: see jetbox.django.TaskOptions")
    for option, fix in _NOT_FOR_LISTENERS.items():
        if given.get("listen") and given.get(option):
            raise InvalidOptions(
                f"the task {name} has the options listen and {option}, but {option} would not apply to the jobs of "
                f"an event: remove {option}, or override it with None. {fix}"
            )
    for parameter in (given.get("key"), given.get("unique")):
        if parameter and parameter not in signature(function).parameters:
            raise InvalidOptions(f"the task {name} has no parameter {parameter}: key and unique must name parameters")
    for option, needed in (("wait", "unique"), ("longest_wait", "wait")):
        if given.get(option) and needed not in given:
            raise InvalidOptions(f"the task {name} has the option {option}, which needs {needed}: add that option")
