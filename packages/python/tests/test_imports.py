"""The package's modules form layers."""

import ast
import unittest
from collections.abc import Iterator
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

import jetbox

ROOT = Path(jetbox.__file__).parent.parent


def name_of(file: Path) -> str:
    return ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


def imports(file: Path, modules: set[str]) -> Iterator[str]:
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.ImportFrom):
            source = resolve_name("." * node.level + (node.module or ""), name_of(file.with_name("__init__.py")))
            yield from (f"{source}.{a.name}" if f"{source}.{a.name}" in modules else source for a in node.names)


class ImportTests(unittest.TestCase):
    def test_no_modules_import_each_other_even_for_type_checking(self) -> None:
        files = {name_of(file): file for file in (ROOT / "jetbox").rglob("*.py")}
        graph = {name: set(imports(file, set(files))) for name, file in files.items()}
        order = list(TopologicalSorter(graph).static_order())  # raises CycleError
        self.assertLess(order.index("jetbox._job"), order.index("jetbox._attempt"))
