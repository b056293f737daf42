"""A command prefix that kills the command when its parent dies.

A paused node cannot notice that its launcher died, and the checker and `wire` never do, so this
sets ``PR_SET_PDEATHSIG``. It does nothing outside Linux, and imports only the standard library to
start quickly.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from typing import Final

_PR_SET_PDEATHSIG: Final = 1


def dies_with_parent() -> tuple[str, ...]:
    """The prefix for a command, which then runs in the same process."""
    return (sys.executable, "-IS", os.path.abspath(__file__), str(os.getpid()))


def main(arguments: list[str]) -> None:
    parent, *command = arguments
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)
    if os.getppid() != int(parent):
        sys.exit(1)  # it died before the kernel was asked
    os.execvp(command[0], command)  # noqa: S606 - no shell is wanted


if __name__ == "__main__":
    main(sys.argv[1:])
