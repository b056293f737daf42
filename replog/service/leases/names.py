"""The default name of a lock's holder."""

from __future__ import annotations

import os
import socket


def process_name() -> str:
    """`HOST:PID`, by which an operator finds the process. A fork changes it."""
    return f"{socket.gethostname()}:{os.getpid()}"
