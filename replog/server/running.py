"""Whether a node is running on a data directory."""

from __future__ import annotations

import os

from replog.filesystem import LOCK_NAME, join
from replog.system import platform


def is_running(directory: str) -> bool:
    """Whether a process holds the directory's lock. No file is changed. Raises `OSError`."""
    try:
        descriptor = platform.open_file(join(directory, LOCK_NAME), os.O_RDONLY, 0)
    except FileNotFoundError:
        return False
    try:
        platform.lock(descriptor)
    except BlockingIOError:
        return True
    except OSError:  # NFS locks only files that are open for writing
        return False
    else:
        platform.unlock(descriptor)
        return False
    finally:
        os.close(descriptor)
