"""The options of a task that django.tasks does not support."""

import inspect
from collections.abc import Callable
from typing import Any, TypeVar, Unpack

from .._job import Options
from .._outcomes import JetboxError
from ._framework import Task

Function = TypeVar("Function", bound=Callable[..., Any])


class TaskOptions(Options, total=False):
    transactional: bool
    """Runs the task in an atomic block, which is committed exactly once."""
    key: str
    """The parameter whose value groups tasks for ordered and for the limits per key."""
    unique: str
    """The parameter by which a task is merged into a waiting task with the same value, unless that is None."""
    wait: str
    """Delays a unique task, so that its duplicates are merged into it."""
    longest_wait: str
    """Debounces: each duplicate replaces the arguments and restarts the wait, for at most this long in total."""
    next: Task
    """Runs after this task has succeeded, with its result as the arguments and the same key."""
    on_declined: Task
    on_dead: Task


def options(**given: Unpack[TaskOptions]) -> Callable[[Function], Function]:
    """Set the options of a task. Put this decorator below @task. Other backends ignore it."""

    def decorate(function: Function) -> Function:
        if isinstance(function, Task):
            raise JetboxError("@options is above @task: swap the two decorators")
        name = function.__name__
        if unknown := given.keys() - TaskOptions.__optional_keys__:
            raise JetboxError(f"the task {name} has the unknown option {min(unknown)}: see jetbox.django.TaskOptions")
        for parameter in (given.get("key"), given.get("unique")):
            if parameter and parameter not in inspect.signature(function).parameters:
                raise JetboxError(f"the task {name} has no parameter {parameter}: key and unique must name parameters")
        for option, needed in (("wait", "unique"), ("longest_wait", "wait")):
            if option in given and needed not in given:
                raise JetboxError(f"the task {name} has the option {option}, which needs {needed}: add that option")
        function.__dict__["jetbox_options"] = given
        return function

    return decorate


def options_of(task: Task) -> dict[str, Any]:
    return dict(getattr(task.func, "jetbox_options", {}))
