"""Prints the public API, one fact per line. A release adds the output to integration/released/python/api.txt."""

import inspect
from collections.abc import Iterator
from importlib import import_module
from typing import Any, is_typeddict

MODULES = {
    "jetbox": [],
    "jetbox.django": [],
    "jetbox.psycopg": ["AsyncPsycopg", "Psycopg"],
    "jetbox.sqlalchemy": ["AsyncSQLAlchemy", "SQLAlchemy"],
}


def describe(name: str, value: Any) -> Iterator[str]:
    yield name
    if is_typeddict(value):
        yield from (f"{name}[{key}]" for key in value.__optional_keys__)
    elif inspect.isclass(value):
        for base in value.__mro__:
            if base.__module__.startswith("jetbox"):
                for member in {*vars(base), *inspect.get_annotations(base)}:
                    if member == "__init__" or not member.startswith("_"):
                        yield from describe(f"{name}.{member}", getattr(value, member, None))
    elif inspect.isfunction(value):
        parameters = [p for p in inspect.signature(value).parameters.values() if not p.name.startswith("_")]
        required = [p.name for p in parameters if p.default is p.empty and p.kind is not p.VAR_KEYWORD]
        yield f"{name}({', '.join(required)}){' async' if inspect.iscoroutinefunction(value) else ''}"
        for position, p in enumerate(parameters):
            if p.default is not p.empty:
                yield f"{name} takes {p.name}={p.default!r}{'' if p.kind is p.KEYWORD_ONLY else f' at {position}'}"


if __name__ == "__main__":
    for path, names in MODULES.items():
        module = import_module(path)
        for export in names or module.__all__:
            print(*sorted(set(describe(f"{path}.{export}", getattr(module, export)))), sep="\n")
