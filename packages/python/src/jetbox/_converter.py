"""Converts typed arguments to JSON and back."""

import inspect
import json
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, get_type_hints

from ._daemon import logger
from ._differences import differences
from ._types import has_pydantic, is_converted, is_model, mentions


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


def _timeless(schema: Any) -> Any:
    """Remove the constraints of types such as FutureDatetime, whose time may have passed when the job runs."""
    if type(schema) is dict:
        return {
            key: value if key == "default" else _timeless(value) for key, value in schema.items() if key != "now_op"
        }
    return [_timeless(item) for item in schema] if type(schema) is list else schema


class Converter:
    """Converts the values of one parameter to JSON and back."""

    def __init__(self, job: str, parameter: inspect.Parameter, hint: Any) -> None:
        from pydantic import TypeAdapter
        from pydantic_core import SchemaValidator

        self._what, self._optional = f"the argument {parameter.name} of the job {job}", parameter.default is None
        self._hint = list[hint] if parameter.kind is parameter.VAR_POSITIONAL else hint
        self._adapter = TypeAdapter(self._hint)
        self._in_worker: Any = self._adapter
        if mentions(hint, lambda kind: getattr(kind, "__name__", "") in ("FutureDate", "FutureDatetime")):
            self._in_worker = SchemaValidator(_timeless(self._adapter.core_schema))
        self.takes_model = mentions(hint, is_model)
        self._warnings: set[str] = set()

    def dump(self, value: Any) -> Any:
        text = self._adapter.dump_json(value, by_alias=False, round_trip=True, warnings=False)
        plain = json.loads(text)
        _omit_unset(value, plain)
        arrives = self._validate(self._adapter, plain)  # fails now if it would fail in the worker
        if b'"**********"' in text and arrives != value:
            raise TypeError(f"{self._what} contains a secret, which Pydantic masks: pass a reference to it instead")
        for difference in differences(value, arrives, self._hint):
            if not difference.is_conversion:
                raise TypeError(f"{self._what} would not arrive as it was passed: {difference.text}")
            if difference.text not in self._warnings:
                self._warnings.add(difference.text)
                logger.warning("%s is converted: %s", self._what, difference.text)
        return plain

    def load(self, plain: Any) -> Any:
        return self._validate(self._in_worker, plain)

    def _validate(self, validator: Any, plain: Any) -> Any:
        from pydantic import ValidationError

        if plain is None and self._optional:
            return None
        try:
            return validator.validate_json(json.dumps(plain), by_name=True)
        except ValidationError as error:  # its message quotes the payload
            problems = [" ".join([*map(str, problem["loc"]), problem["type"]]) for problem in error.errors()[:5]]
        raise TypeError(f"{self._what} does not match its annotation ({', '.join(problems)}): change one of them")


def converter(job: str, handler: Callable[..., object], parameter: inspect.Parameter) -> Converter | None:
    """Return the converter for a parameter, or None if its values need no conversion."""
    annotated = SimpleNamespace(__annotations__={"hint": parameter.annotation})
    try:
        hints = get_type_hints(annotated, getattr(inspect.unwrap(handler), "__globals__", {}), include_extras=True)
        needed = mentions(hints["hint"], is_converted)
    except (NameError, AttributeError, SyntaxError, TypeError):  # only a type checker can evaluate the annotation
        return None
    return Converter(job, parameter, hints["hint"]) if needed and has_pydantic() else None
