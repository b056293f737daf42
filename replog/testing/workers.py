"""Worker processes that exit with their parent, however it ends.

The parent holds the only write end of a pipe, and a thread of the worker waits for end-of-file.
That arrives when the parent closes the pipe or dies, even of SIGKILL.
"""

from __future__ import annotations

import os
import threading

from replog.system import platform

EXIT_ABANDONED = 1


def end_with(descriptor: int) -> None:
    """End this process when the pipe ends. A worker calls it once, with the reading end."""

    def wait() -> None:
        platform.wait_for_pipe_end(descriptor)
        os._exit(EXIT_ABANDONED)

    threading.Thread(target=wait, name="parent", daemon=True).start()
