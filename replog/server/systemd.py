"""Notifications for a systemd unit of `Type=notify`; see sd_notify(3)."""

from __future__ import annotations

import os
import socket

from replog.system import platform
from replog.text.loggers import named_logger

logger = named_logger("replog.server")


def notify(state: str) -> None:
    """Send `state`, such as ``READY=1``, if a service manager is listening."""
    path = os.environ.get("NOTIFY_SOCKET")
    if not path:
        return
    try:
        platform.require_posix("systemd notification")
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.setblocking(False)
            manager.sendto(state.encode(), "\0" + path[1:] if path.startswith("@") else path)
    except OSError as error:
        logger.warning("could not send %s to NOTIFY_SOCKET=%s: %s", state, path, error)
