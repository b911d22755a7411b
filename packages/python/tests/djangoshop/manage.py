"""An entry point that configures the project, as one that loads a .env file does."""

import os

from django.conf import settings
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.chdir("/")
    settings.CONFIGURED_BY = "manage.py"
    execute_from_command_line()
