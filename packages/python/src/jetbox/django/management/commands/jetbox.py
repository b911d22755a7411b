import argparse
import os
import subprocess
import sys
import threading
from typing import Any

from django.core.checks import run_checks
from django.core.management.base import BaseCommand, CommandError
from django.utils import autoreload

from jetbox import Jetbox, JetboxError, _child
from jetbox._daemon import binary
from jetbox._spawning import EntryPoint
from jetbox.django._backend import backend_for
from jetbox.django._console import jetbox_command, show_logs

_OVERRIDES = ("queues", "concurrency", "processes", "max_jobs_per_process")


class Command(BaseCommand):
    help = "Runs the worker. With arguments, such as `status`, runs that jetbox command on the project's database."
    _entry_point: EntryPoint | None = None

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        add = parser.add_argument
        add("--backend", default="default", help="The alias of the backend in TASKS.")
        add("--queues", metavar="NAME,...", help="Run only these queues.")
        add("--concurrency", type=int, metavar="N", help="Run this many tasks at once, divided among the queues.")
        add("--processes", type=int, metavar="N", help="Run each task in one of N child processes, not in a thread.")
        add("--max-jobs-per-process", type=int, metavar="N", help="Replace a child process after N tasks.")
        add("--reload", action="store_true", help="Restart when the code changes. This is for development.")
        add("command", nargs=argparse.REMAINDER, help="A jetbox command and its arguments.")

    def run_from_argv(self, argv: list[str]) -> None:
        if sys.platform != "win32":  # on Windows, a command cannot inherit a pipe
            self._entry_point = EntryPoint.current()
        super().run_from_argv(argv)

    def execute(self, *args: Any, **options: Any) -> Any:
        self._with_checks = not options["skip_checks"]
        # A failed check must not end the reloader, and a child need not repeat the worker's warnings.
        if options["reload"] or _child.is_child():
            options["skip_checks"] = True
        return super().execute(*args, **options)

    def handle(self, *args: Any, backend: str, command: list[str], reload: bool, **options: Any) -> None:
        os.environ["JETBOX_COMMAND"] = jetbox_command(backend)
        overrides = {name: options[name] for name in _OVERRIDES if options[name] is not None}
        try:
            if command:
                env = os.environ | backend_for(backend).empty_application()._environment()
                sys.exit(subprocess.call([binary(), *command], env=env))
            show_logs()
            if _child.is_child():
                if self._with_checks:  # they import the URLconf, and with it the views and their signal receivers
                    run_checks()
                _child.resume(lambda modules: backend_for(backend).application()._handlers)
            elif reload:
                self._run_with_reloader(backend, overrides)
            else:
                self._application(backend, overrides).run()
        except JetboxError as error:
            raise CommandError(error) from error

    def _application(self, backend: str, overrides: dict[str, Any]) -> Jetbox[None]:
        app = backend_for(backend).application(**overrides)
        app._origin = self._entry_point or app._origin
        return app

    def _run_with_reloader(self, backend: str, overrides: dict[str, Any]) -> None:
        running: list[tuple[Jetbox[None], threading.Thread]] = []

        def run() -> None:
            app = self._application(backend, overrides)
            if self._with_checks:
                self.check()
            running.append((app, threading.current_thread()))
            app.run()

        try:
            autoreload.run_with_reloader(run)
        finally:  # the reloader exits to restart the process, which would count as a crash of the running tasks
            for app, thread in running:
                while thread.is_alive():
                    app.stop()
                    thread.join(1)
