"""Tells a restore whether the installed application differs from the one that wrote the backup.

The application is loaded in a child process, which is this module as a program. It may not be
installed yet, and whatever its import prints or does must not disturb the restore.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import Final

_DIFFERS: Final = 97
"""An exit code that an application which fails to load is unlikely to use."""
_LOAD_SECONDS_MAX: Final = 120


def has_other_code(versions: Sequence[str], config: str | None, environment: Mapping[str, str]) -> bool:
    """Whether the configured application can be loaded, and lacks one of the code `versions`."""
    command, null = [sys.executable, "-P", "-m", __name__, config or "", *versions], subprocess.DEVNULL
    try:
        code = subprocess.call(  # noqa: S603
            command, env=environment, stdin=null, stdout=null, stderr=null, timeout=_LOAD_SECONDS_MAX
        )
    except (OSError, subprocess.TimeoutExpired):
        return False
    return code == _DIFFERS


def _compare(config: str, *versions: str) -> int:
    from replog.node.code_version import identify_code
    from replog.node.internals import group_of
    from replog.server.config_file import load
    from replog.server.process import make_node

    node = make_node(load(config or None, os.environ))
    code = identify_code(node.state_machine, node.config.code_version, group_of(node).served_modules)
    return 0 if all(map(code.matches, versions)) else _DIFFERS


if __name__ == "__main__":
    os._exit(_compare(*sys.argv[1:]))  # the application may have started threads
