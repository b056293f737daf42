"""Request limits, checked by the leader before it logs a command (from cluster version 3 on).

`apply` does not check them, so a later release may change them and still replay every log. In the
place of a command that exceeds one, the leader logs a refusal, which `apply` only returns::

    | 2 u8 | 0xc1 | limit u32 | what was counted, UTF-8 ... |        msgpack never uses 0xc1
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Final

from replog.errors import LocalFailure, Unavailable
from replog.kv.commands import OTHER, Adopt, Grant, InvalidCommand, Put, Transaction, decode_command
from replog.kv.errors import TooManyOperations
from replog.kv.transactions import check_limits, copied_bytes_max
from replog.kv.versions.keyspace import KeySpace

_OTHER: Final = bytes((OTHER,))
_NIL: Final = 0xC0
"""None in msgpack."""
_REFUSAL: Final = _OTHER + b"\xc1"
_REFUSAL_HEAD: Final = Struct("<2sI")


def screen(payloads: Sequence[bytes], versions: KeySpace) -> tuple[Sequence[bytes], int]:
    """`payloads`, with a refusal in the place of each command that exceeds a limit.

    Also returns the most bytes that they would now copy for puts that keep a value.
    """
    if not payloads or max(payloads) < _OTHER:  # plain puts
        return payloads, 0
    screened, copied_bytes = [*payloads], 0
    for position, payload in enumerate(payloads):
        if not payload.startswith(_OTHER):
            continue
        try:
            command = decode_command(payload)
            if type(command) is Transaction:
                check_limits(command)
            if _NIL in payload:
                copied_bytes += copied_bytes_max(versions.estimated_bytes, command)
        except (InvalidCommand, RecursionError, LocalFailure, Unavailable):
            pass  # `apply` reports a bad command, or a store that cannot be read
        except TooManyOperations as error:
            screened[position] = _REFUSAL_HEAD.pack(_REFUSAL, error.limit) + error.parts.encode()
    return screened, copied_bytes


def frees_space(payload: bytes) -> bool:
    """Whether a command is accepted on a nearly full disk: it adds no keys or leases."""
    try:
        return payload.startswith(_REFUSAL) or not adds_data(decode_command(payload))
    except InvalidCommand:
        return False


def adds_data(command: object) -> bool:
    if isinstance(command, Transaction):
        return any(map(adds_data, (*command.success, *command.failure)))
    return isinstance(command, Put | Grant | Adopt)


def error_of(payload: bytes, undecodable: InvalidCommand, cluster_version: int) -> Exception:
    """The result of a payload that is no command: the refusal that it holds, or `undecodable`."""
    if payload.startswith(_REFUSAL) and len(payload) > _REFUSAL_HEAD.size:
        _, limit = _REFUSAL_HEAD.unpack_from(payload)
        return TooManyOperations(limit, payload[_REFUSAL_HEAD.size :].decode(errors="replace"))
    return InvalidCommand(
        f"{undecodable}; if it is a command newer than cluster version {cluster_version}, upgrade the nodes"
    )
