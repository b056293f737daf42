"""Request limits, checked by the leader before it logs a command (from cluster version 3 on).

`apply` does not check them, so a later release may change them and still replay every log. In the
place of a command that exceeds one, the leader logs a refusal, which `apply` only returns::

    | 2 u8 | 0xc1 | limit u32 | what was counted, UTF-8 ... |        msgpack never uses 0xc1
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Final

from replog.kv.commands import OTHER, Adopt, Grant, InvalidCommand, Put, Transaction, decode_command
from replog.kv.errors import TooManyOperations
from replog.kv.transactions import check_limits

_OTHER: Final = bytes((OTHER,))
_REFUSAL: Final = _OTHER + b"\xc1"
_REFUSAL_HEAD: Final = Struct("<2sI")


def screen(payloads: Sequence[bytes]) -> Sequence[bytes]:
    """`payloads`, with a refusal in the place of each command that exceeds a limit."""
    if not payloads or max(payloads) < _OTHER:  # plain puts
        return payloads
    return [_screened(payload) if payload.startswith(_OTHER) else payload for payload in payloads]


def _screened(payload: bytes) -> bytes:
    try:
        command = decode_command(payload)
        if type(command) is Transaction:
            check_limits(command)
    except InvalidCommand:
        pass  # `apply` says so
    except TooManyOperations as error:
        return _REFUSAL_HEAD.pack(_REFUSAL, error.limit) + error.parts.encode()
    return payload


def frees_space(payload: bytes) -> bool:
    """Whether a command is accepted on a nearly full disk: it adds no keys or leases."""
    try:
        return payload.startswith(_REFUSAL) or not _adds_data(decode_command(payload))
    except InvalidCommand:
        return False


def _adds_data(command: object) -> bool:
    if isinstance(command, Transaction):
        return any(map(_adds_data, (*command.success, *command.failure)))
    return isinstance(command, Put | Grant | Adopt)


def error_of(payload: bytes, undecodable: InvalidCommand, cluster_version: int) -> Exception:
    """The result of a payload that is no command: the refusal that it holds, or `undecodable`."""
    if payload.startswith(_REFUSAL) and len(payload) > _REFUSAL_HEAD.size:
        _, limit = _REFUSAL_HEAD.unpack_from(payload)
        return TooManyOperations(limit, payload[_REFUSAL_HEAD.size :].decode(errors="replace"))
    return InvalidCommand(
        f"{undecodable}; if it is a command newer than cluster version {cluster_version}, upgrade the nodes"
    )
