"""A script that kills the process groups of a worker's children when the worker ends, even by SIGKILL.

It reads each group's ID twice: once when the child has started, and again when the worker itself has killed the group.
"""

import os
import signal
import sys
from contextlib import suppress


def kill_group(pid: int) -> None:
    """Kill a child process, together with the processes that its jobs have started."""
    if sys.platform != "win32":
        with suppress(ProcessLookupError, PermissionError):  # they have all exited
            os.killpg(pid, signal.SIGKILL)


def main() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # some supervisors send it to every process
    groups: set[int] = set()
    for line in sys.stdin:
        groups ^= {int(line)}
    for group in groups:
        kill_group(group)


if __name__ == "__main__":
    main()
