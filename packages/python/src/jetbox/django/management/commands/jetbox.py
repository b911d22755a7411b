import argparse
import logging
import os
import shlex
import subprocess
import sys
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from jetbox import JetboxError
from jetbox._daemon import binary, logger
from jetbox.django._backend import backend_for


class Command(BaseCommand):
    help = "Runs the worker. With arguments, such as `status`, runs that jetbox command on the project's database."

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        parser.add_argument("--backend", default="default", help="The alias of the backend in TASKS.")
        parser.add_argument("command", nargs=argparse.REMAINDER, help="A jetbox command and its arguments.")

    def handle(self, *args: Any, backend: str, command: list[str], **options: Any) -> None:
        try:
            if command:
                selection = [] if backend == "default" else ["--backend", backend]
                env = os.environ | backend_for(backend).empty_application()._environment()
                env["JETBOX_COMMAND"] = shlex.join(["python", sys.argv[0], "jetbox", *selection])
                sys.exit(subprocess.call([binary(), *command], env=env))
            if not logger.hasHandlers():  # LOGGING says nothing about it
                logger.addHandler(logging.StreamHandler())
                logger.setLevel(logging.INFO)
            backend_for(backend).application().run()
        except JetboxError as error:
            raise CommandError(error) from error
