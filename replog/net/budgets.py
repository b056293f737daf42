"""How `NodeConfig.caller_bytes_max` is divided.

Each kind of thing that a node keeps for callers has a fixed part. So one kind cannot take the room
of another: answers that nobody reads keep no write out.
"""

from __future__ import annotations

from typing import Final

from replog.config import CALLER_BYTES_DEFAULT, MIB
from replog.errors import ConfigError

PARTS: Final = {
    "unfinished messages": 512 * MIB,  # they have not come whole yet, or have not left
    "messages": 512 * MIB,  # large ones of sessions, whose requests have not all begun
    "proposals": 256 * MIB,
    "reads": 512 * MIB,  # with the requests that wait for changes
    "answers": 512 * MIB,
    "etcd calls": 256 * MIB,
    "etcd locks": 256 * MIB,
    "etcd plain calls": 64 * MIB,
    "etcd answers": 512 * MIB,
    "watched keys": 256 * MIB,
    "history for watches": 64 * MIB,
}
"""At the default. Invariant: their sum is `CALLER_BYTES_DEFAULT`."""
CONNECTION_PART: Final = 4
"""One connection may have one in so many of the bytes of unfinished messages."""
_BESIDE_BYTES: Final = 2 * MIB
"""For what a connection keeps beside its largest message."""


def bytes_for(part: str, caller_bytes_max: int) -> int:
    return PARTS[part] * caller_bytes_max // CALLER_BYTES_DEFAULT


def check_fits(message_bytes_max: int, caller_bytes_max: int) -> None:
    """Raise `ConfigError` unless one connection has room for the largest message."""
    unfinished_bytes = CONNECTION_PART * (message_bytes_max + _BESIDE_BYTES)
    least = unfinished_bytes * CALLER_BYTES_DEFAULT // PARTS["unfinished messages"]
    if caller_bytes_max < least:
        allowed = f"at least {least}, so that a message of {message_bytes_max} bytes fits"
        raise ConfigError("caller_bytes_max", caller_bytes_max, allowed)
