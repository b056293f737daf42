"""The division of `NodeConfig.caller_bytes_max` into memory budgets.

Each kind of client buffer has a fixed share, so that one cannot starve another: unread responses
never block writes.
"""

from __future__ import annotations

from typing import Final

from replog.config import CALLER_BYTES_DEFAULT, MIB
from replog.errors import ConfigError

PARTS: Final = {
    "unfinished messages": 512 * MIB,  # partly received or not yet sent
    "messages": 512 * MIB,  # large session messages with requests not yet started
    "proposals": 256 * MIB,
    "reads": 512 * MIB,  # includes long polls
    "answers": 512 * MIB,
    "etcd calls": 256 * MIB,
    "etcd locks": 256 * MIB,
    "etcd plain calls": 64 * MIB,
    "etcd answers": 512 * MIB,
    "watched keys": 256 * MIB,
    "history for watches": 64 * MIB,
}
"""The shares at the default setting. They sum to `CALLER_BYTES_DEFAULT`."""
CONNECTION_PART: Final = 4
"""One connection may use 1/`CONNECTION_PART` of the budget for unfinished messages."""
_BESIDE_BYTES: Final = 2 * MIB
"""A connection's buffers in addition to its largest message."""


def bytes_for(part: str, caller_bytes_max: int) -> int:
    return PARTS[part] * caller_bytes_max // CALLER_BYTES_DEFAULT


def check_fits(message_bytes_max: int, caller_bytes_max: int) -> None:
    """Raise `ConfigError` unless one connection's budget fits the largest message."""
    unfinished_bytes = CONNECTION_PART * (message_bytes_max + _BESIDE_BYTES)
    least = unfinished_bytes * CALLER_BYTES_DEFAULT // PARTS["unfinished messages"]
    if caller_bytes_max < least:
        allowed = f"at least {least}, so that a message of {message_bytes_max} bytes fits"
        raise ConfigError("caller_bytes_max", caller_bytes_max, allowed)
