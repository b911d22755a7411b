"""Converts arguments whose types JSON cannot represent, using Pydantic if it is installed."""

import dataclasses
import inspect
import json
import sys
from collections.abc import Callable
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache
from types import SimpleNamespace
from typing import Any, get_args, get_origin, get_type_hints
from uuid import UUID

INSTALL = "install Pydantic 2.11 or newer, which is the extra jetbox[pydantic]"


@cache
def has_pydantic() -> bool:
    try:
        from pydantic import VERSION
    except ImportError:
        return False
    return tuple(map(int, VERSION.split(".")[:2])) >= (2, 11)


def _is_converted(kind: object) -> bool:
    model = getattr(sys.modules.get("pydantic"), "BaseModel", ())
    return inspect.isclass(kind) and (
        issubclass(kind, (UUID, date, time, timedelta, Decimal, Enum, model)) or dataclasses.is_dataclass(kind)
    )


def _mentions_converted(hint: Any, outer: tuple[Any, ...] = ()) -> bool:
    parts = [*get_args(hint), getattr(hint, "__supertype__", None), getattr(hint, "__value__", None)]  # NewType, type
    if hasattr(hint, "__required_keys__"):  # TypedDict
        parts += get_type_hints(hint).values()
    return _is_converted(get_origin(hint) or hint) or any(
        _mentions_converted(part, (*outer, hint)) for part in parts if part is not None and part not in outer
    )


def to_plain(value: object) -> Any:
    """Encode a part of a result, as the argument default of json.dumps."""
    if not (_is_converted(type(value)) and has_pydantic()):
        raise TypeError(f"a value of the type {type(value).__name__} is not JSON")
    from pydantic_core import to_jsonable_python

    return to_jsonable_python(value, by_alias=False, round_trip=True)


def _omit_unset(value: Any, plain: Any) -> None:
    """Remove the fields that are None only by default, so that a handler can tell them from fields set to None."""
    from pydantic import BaseModel

    if isinstance(value, BaseModel) and isinstance(plain, dict):
        for name, field in type(value).model_fields.items():
            if field.default is None and plain.get(name) is None and name not in value.model_fields_set:
                plain.pop(name, None)
            else:
                _omit_unset(getattr(value, name, None), plain.get(name))
    elif isinstance(value, dict) and isinstance(plain, dict):
        for key, item in value.items():
            _omit_unset(item, plain.get(str(key)))
    elif isinstance(value, list | tuple) and isinstance(plain, list):
        for item, encoded in zip(value, plain, strict=False):
            _omit_unset(item, encoded)


class Converter:
    """Converts the values of one parameter to JSON and back."""

    def __init__(self, job: str, parameter: inspect.Parameter, hint: Any) -> None:
        from pydantic import TypeAdapter

        self._what, self._optional = f"the argument {parameter.name} of the job {job}", parameter.default is None
        self._adapter = TypeAdapter(list[hint] if parameter.kind is parameter.VAR_POSITIONAL else hint)

    def dump(self, value: Any) -> Any:
        text = self._adapter.dump_json(value, by_alias=False, round_trip=True, warnings=False)
        plain = json.loads(text)
        _omit_unset(value, plain)
        arrives = self.load(plain)  # fails now if it would fail in the worker
        if b'"**********"' in text and arrives != value:
            raise TypeError(f"{self._what} contains a secret, which Pydantic masks: pass a reference to it instead")
        return plain

    def load(self, plain: Any) -> Any:
        from pydantic import ValidationError

        if plain is None and self._optional:
            return None
        try:
            return self._adapter.validate_json(json.dumps(plain), by_name=True)
        except ValidationError as error:  # its message quotes the payload
            problems = [" ".join([*map(str, problem["loc"]), problem["type"]]) for problem in error.errors()[:5]]
        raise TypeError(f"{self._what} does not match its annotation ({', '.join(problems)}): change one of them")


def converter(job: str, handler: Callable[..., object], parameter: inspect.Parameter) -> Converter | None:
    """Return the converter for a parameter, or None if its values need no conversion."""
    annotated = SimpleNamespace(__annotations__={"hint": parameter.annotation})
    try:
        hints = get_type_hints(annotated, getattr(inspect.unwrap(handler), "__globals__", {}), include_extras=True)
        needed = _mentions_converted(hints["hint"])
    except (NameError, AttributeError, SyntaxError, TypeError):  # only a type checker can evaluate the annotation
        return None
    return Converter(job, parameter, hints["hint"]) if needed and has_pydantic() else None
