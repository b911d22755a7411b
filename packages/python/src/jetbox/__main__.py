"""The jetbox command."""

import os
import subprocess
import sys

from ._daemon import binary
from ._outcomes import JetboxError


def main() -> None:
    try:
        command = [binary(), *sys.argv[1:]]
    except JetboxError as error:
        sys.exit(f"jetbox: {error}")
    if sys.platform == "win32":
        sys.exit(subprocess.call(command))
    os.execv(command[0], command)


if __name__ == "__main__":
    main()
