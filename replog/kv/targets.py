"""Describes what an admin command acts on, for the audit log."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec

from replog.errors import ReplogError
from replog.kv.commands import decode_command
from replog.security.audit import describe_target

_FIELDS: Final = ("name", "user", "role", "permission", "key", "end", "reads", "writes", "revision", "member", "is_on")
"""Only these are shown, so that no password, secret or value can reach the log."""
_COMMAND_BYTES_MAX: Final = 4096
"""A larger command is an import, which would be slow to decode."""


def target_of(payload: bytes) -> str:
    """The users, roles, keys and revisions that an admin command names."""
    if len(payload) <= _COMMAND_BYTES_MAX:
        with suppress(ReplogError, ValueError):  # it will fail when it is applied
            return describe_target(_fields(decode_command(payload)))
    return ""


def _fields(command: object) -> Iterable[tuple[str, object]]:
    for name in getattr(command, "__struct_fields__", ()):
        if name in _FIELDS:
            value = getattr(command, name)
            yield from _fields(value) if isinstance(value, msgspec.Struct) else [(name, value)]
