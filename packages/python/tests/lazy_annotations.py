"""Runs on Python 3.14, where an annotation may use names that do not exist when a function is defined."""

import sys
import unittest
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from uuid import UUID, uuid4

from support import DatabaseTest

from jetbox import Job

if TYPE_CHECKING:
    from collections.abc import Sequence

assert sys.version_info[:2] >= (3, 14), "TEST_PYTHON_314 must be Python 3.14"


class LazyTests(DatabaseTest):
    def test_the_other_parameters_are_still_converted(self) -> None:
        received: list[Any] = []

        @self.jobs.job("mail")
        def mail(job: Job, to: Sequence[str], order: UUID, lines: list[Line]) -> None:
            received.extend([to, order, lines])

        order = uuid4()
        self.result(mail.enqueue(self.tx, ["ada"], order, [Line(1)]))
        self.assertEqual(received, [["ada"], order, [Line(1)]])

    def test_the_options_of_a_task_can_name_its_parameters(self) -> None:
        from jetbox.django import options

        def mail(to: Sequence[str]) -> None: ...

        self.assertIs(options(key="to")(mail), mail)


@dataclass
class Line:
    n: int


if __name__ == "__main__":
    unittest.main()
