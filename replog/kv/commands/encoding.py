"""Encoding of commands, queries and results. `replog.kv.commands` documents the layout."""

from __future__ import annotations

import re
import struct
from collections.abc import Sequence
from operator import itemgetter
from typing import Any, Final, TypeVar, get_args

import msgspec

from replog.kv.commands.requests import (
    TOO_DEEP,
    Changes,
    Command,
    InvalidCommand,
    Put,
    Range,
    Transaction,
    check_key,
    only_reads,
)
from replog.kv.commands.results import Answer

_T = TypeVar("_T")
PUT: Final = 1
GET: Final = 1
OTHER: Final = 2
LONG_PUT: Final = 3
PUT_HEAD_BYTES: Final = 2
_LONG_HEAD = struct.Struct("<BH")
_LONG_KEY_BYTES_MIN: Final = 256

_encoder = msgspec.msgpack.Encoder()
_commands = msgspec.msgpack.Decoder(Command)
_queries = msgspec.msgpack.Decoder(Range | Changes | Transaction)
_answers = msgspec.msgpack.Decoder(Answer)
_OTHER: Final = bytes((OTHER,))
_is_for_admins = re.compile(_OTHER + rb"(?![\x91-\x9f][\x01-\x07])").match
"""A writer's command is a fixarray that starts with a tag between `Range`'s and `Revoke`'s."""
_tag_of = itemgetter(slice(2, 3))
_NAMES: Final = {bytes((kind.__struct_config__.tag,)): kind.__name__ for kind in get_args(Command)}


def encode_put(key: bytes, value: bytes) -> bytes:
    """Encode a put without a lease, in the compact form."""
    size = len(key)
    if 0 < size < _LONG_KEY_BYTES_MIN:
        return b"\x01%c%b%b" % (size, key, value)
    return b"%b%b%b" % (_LONG_HEAD.pack(LONG_PUT, len(check_key(key))), key, value)


def value_at(key: bytes) -> int:
    """The offset of the value in the payload that `encode_put` returns for `key`."""
    size = len(key)
    return size + (PUT_HEAD_BYTES if size < _LONG_KEY_BYTES_MIN else _LONG_HEAD.size)


def encode_command(command: Command) -> bytes:
    """Encode a command. Raises `InvalidCommand` if an integer exceeds 64 bits."""
    return _encoded(command)


def encode_checked(command: Command) -> bytes:
    """Like `encode_command`, but also raise `InvalidCommand` for wrong types, as a node would."""
    payload = _encoded(command)
    decode_command(payload)
    return payload


def decode_command(payload: bytes) -> Command:
    """Decode an entry's payload. Raises `InvalidCommand`."""
    kind = payload[0] if payload else 0
    if kind == OTHER:
        return _decoded(_commands, payload)
    if kind not in (PUT, LONG_PUT):
        raise InvalidCommand(f"this is no command of the key-value store, which this cluster runs (kind {kind})")
    head = PUT_HEAD_BYTES if kind == PUT else _LONG_HEAD.size
    if len(payload) < head:
        raise InvalidCommand(f"put of {len(payload)} bytes; at least {head} are needed")
    key_end = head + int.from_bytes(payload[1:head], "little")
    if key_end > len(payload):
        raise InvalidCommand(f"key of {key_end - head} bytes in a command of {len(payload)} bytes")
    return Put(check_key(payload[head:key_end]), payload[key_end:])


def encode_get(key: bytes) -> bytes:
    """Encode a query for one key."""
    return bytes((GET,)) + check_key(key)


def encode_query(wanted: Range | Changes | Transaction) -> bytes:
    """Encode a query. Raises `InvalidCommand` if an integer exceeds 64 bits."""
    return _encoded(wanted)


def decode_query(request: bytes) -> bytes | Range | Changes | Transaction:
    """Decode a query; a get is returned as its key. Raises `InvalidCommand`."""
    kind = request[0] if request else 0
    if kind == GET:
        return check_key(request[1:])
    if kind != OTHER:
        raise InvalidCommand(f"this is no query of the key-value store, which this cluster runs (kind {kind})")
    wanted: Range | Changes | Transaction = _decoded(_queries, request)
    if type(wanted) is Transaction and not only_reads(wanted):
        raise InvalidCommand("a transaction that writes is not a query; propose it")
    return wanted


def encode_answer(answer: Answer) -> bytes:
    """Encode a response. The inverse of `decode_answer`."""
    return _encoder.encode(answer)


def decode_answer(data: bytes) -> Answer:
    """Decode an `Answer`. Raises `InvalidCommand`."""
    try:
        return _answers.decode(data)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise _foreign(f"answer of {len(data)} bytes: {error}") from None


def decode_revision(result: bytes) -> int:
    """Decode the result of a plain put."""
    if len(result) != 8:
        raise _foreign(f"result of {len(result)} bytes; a revision has 8")
    return int.from_bytes(result, "little")


def decode_found(answer: bytes) -> tuple[int, bytes] | None:
    """Decode the answer to a get as revision and value, or None if the key is absent."""
    if len(answer) < 8:
        raise _foreign(f"answer of {len(answer)} bytes; that of a get has at least 8")
    revision = int.from_bytes(answer[:8], "little")
    return (revision, answer[8:]) if revision else None


def _foreign(found: str) -> InvalidCommand:
    return InvalidCommand(f"{found}; the nodes do not appear to run the key-value store")


def _encoded(request: Command | Range | Changes) -> bytes:
    try:
        return _OTHER + _encoder.encode(request)
    except OverflowError:
        raise InvalidCommand(f"{_too_large(request)}: a number has more than 64 bits") from None


def _too_large(request: msgspec.Struct) -> str:
    """The path of the integer that overflows, such as `Transaction.compare[0].expected`."""
    parts: list[tuple[str, Any]] = [(type(request).__name__, request)]
    for where, part in parts:
        if isinstance(part, msgspec.Struct):
            parts += [(f"{where}.{name}", getattr(part, name)) for name in part.__struct_fields__]
        elif isinstance(part, list | tuple):
            parts += [(f"{where}[{position}]", each) for position, each in enumerate(part)]
        elif isinstance(part, int) and not -(2**63) <= part < 2**64:
            return where
    return type(request).__name__


def _decoded(decoder: msgspec.msgpack.Decoder[_T], data: bytes) -> _T:
    try:
        return decoder.decode(memoryview(data)[1:])
    except msgspec.MsgspecError as error:
        raise InvalidCommand(f"request of {len(data)} bytes: {error}") from None
    except RecursionError:
        # The depth reached depends on the call stack, so the message must not mention it: every
        # node has to return the same error.
        raise InvalidCommand(TOO_DEEP) from None


def for_admins(payloads: Sequence[bytes]) -> str:
    """The names of the commands that need the admin role, for the audit log; empty if none.

    These are all except key and lease commands. Payloads are not decoded. msgpack can encode one
    command in several ways, so a writer may use only the shortest form, which every encoder
    produces.
    """
    if not payloads or max(payloads) < _OTHER:  # plain puts
        return ""
    found = filter(_is_for_admins, payloads)
    return ", ".join(sorted({_NAMES.get(tag, "unknown") for tag in set(map(_tag_of, found))}))
