"""Incremental JSON encoding of etcd's messages, so that large ones do not block the event loop.

Fields have their protobuf names, 64-bit integers are strings, bytes are base64, and fields with
default values are omitted.
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import Generator, Iterable, Iterator
from decimal import Decimal
from typing import Any, Final

from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from replog.kv.etcd.methods import Encoded

_BASE64_DIGITS: Final = re.compile(r"[\w+/-]*", re.ASCII)
"""The standard and the URL-safe alphabet."""
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]{1,4})?")
"""JSON's grammar, which also holds inside quotes. Python's `int` would take ``1_0`` and ``+1``."""
_INTEGERS: Final = (FieldDescriptor.TYPE_INT64, FieldDescriptor.TYPE_UINT64)
_REQUESTS_MAX: Final = 1_000
"""Requests in the body of a streaming call."""
_SPACE: Final = re.compile(r"\s*", re.ASCII)
UNREADABLE: Final = (json_format.ParseError, ValueError, ArithmeticError, RecursionError, SystemError)
"""What a bad body causes. protobuf raises the last one for text with a lone surrogate."""
_decoder: Final = json.JSONDecoder(parse_float=Decimal)
"""A float would round a lease ID such as ``9007199254740993.0`` to another one."""
_DEPTH_MAX: Final = 100
"""The nesting limit, as in protobuf's own parser."""
_STEP_PIECES: Final = 1024
_STEP_CHARACTERS: Final = 256 * 1024
"""An encoding step ends at whichever of these two limits comes first."""


# -- Requests ------------------------------------------------------------------------------------


def decode(body: bytes, kind: type[Message], *, many: bool) -> Generator[None, None, list[Message]]:
    """The request in `body`, or the `many` requests of a stream. Raises one of `UNREADABLE`."""
    messages = []
    for fields in (
        _objects_in(body) if many else [json.loads(body.decode("utf-8-sig").strip() or "{}", parse_float=Decimal)]
    ):
        messages.append(kind())
        yield
        yield from _parse(fields, messages[-1], 1)
    return messages


def _objects_in(body: bytes) -> list[Any]:
    """The requests of a stream. Raises ValueError."""
    text, objects, at = body.decode("utf-8-sig").strip() or "{}", list[Any](), 0
    while at < len(text):
        if len(objects) == _REQUESTS_MAX:
            raise ValueError(f"more than {_REQUESTS_MAX} requests in one body")
        fields, at = _decoder.raw_decode(text, at)
        objects.append(fields)
        at = _SPACE.match(text, at).end()  # type: ignore[union-attr]  # it matches anywhere
    return objects


def _parse(fields: Any, message: Message, depth: int) -> Iterator[None]:
    """Fill `message`. Each element of a list of messages is a step."""
    kind = message.DESCRIPTOR
    if not isinstance(fields, dict):
        raise ValueError(f"{kind.name}: an object is expected")  # noqa: TRY004 - the caller has sent it
    if depth > _DEPTH_MAX:
        raise ValueError(f"{kind.name}: messages are nested more than {_DEPTH_MAX} deep")
    nested = _normalize(fields, message)
    json_format.ParseDict(fields, message, ignore_unknown_fields=True)
    for name, value in nested:
        inner = getattr(message, name)
        if isinstance(inner, Message):
            yield from _parse(value, inner, depth + 1)
            continue
        for each in value:
            yield
            yield from _parse(each, inner.add(), depth + 1)


def _normalize(fields: dict[str, Any], message: Message) -> list[tuple[str, Any]]:
    """Validate in place what protobuf's parser would drop or misread. Raises ValueError.

    Nested messages are returned by their field names. Empty ones take their place, so that the
    parser still checks their shape and their oneofs.
    """
    kind: Any = message.DESCRIPTOR
    nested = []
    for name, value in fields.items():
        field = kind.fields_by_name.get(name) or kind.fields_by_camelcase_name.get(name)
        if field is None or value is None:
            continue
        if field.message_type is not None:
            is_single = isinstance(getattr(message, field.name), Message)
            if not isinstance(value, dict if is_single else dict | list):
                raise ValueError(f"{field.message_type.name}: an object is expected")
            nested.append((field.name, value))
            fields[name] = type(value)()
        elif field.type in _INTEGERS:  # no request has a list of them
            fields[name] = _integer(name, value)
        elif field.enum_type is not None:
            for each in value if isinstance(value, list) else (value,):
                _check_enum(name, each, field.enum_type)
        elif field.type == field.TYPE_BYTES and isinstance(value, str):  # no request has a list of them
            fields[name] = value.replace("\r", "").replace("\n", "")
            if not _is_base64(fields[name]):
                raise ValueError(f"invalid value for bytes field {name}: {value[:64]!r} is not base64")
    return nested


def _integer(name: str, value: Any) -> int:
    """A whole number, bare or in quotes. Raises ValueError."""
    if type(value) is int:
        return value
    if isinstance(value, str | Decimal) and _NUMBER.fullmatch(str(value)):
        number = Decimal(value)
        if -(2**63) <= number < 2**64 and number == int(number):
            return int(number)
    raise ValueError(f"invalid value for integer field {name}: {str(value)[:64]!r}")


def _check_enum(name: str, value: Any, kind: Any) -> None:
    """A misspelt name must not silently stand for the default. Raises ValueError."""
    is_number = type(value) in (int, Decimal) and -(2**31) <= value < 2**31 and value == int(value)
    if not is_number and not (isinstance(value, str) and value in kind.values_by_name):
        allowed = ", ".join(each.name for each in kind.values)
        raise ValueError(f"invalid value for enum field {name}: {str(value)[:64]!r}; allowed: {allowed}")


def _is_base64(text: str) -> bool:
    """With or without the padding."""
    digits = _BASE64_DIGITS.match(text)
    assert digits is not None
    count = digits.end()
    return count % 4 != 1 and text[count:] in ("", "=" * (-count % 4))


# -- Responses -----------------------------------------------------------------------------------


def encode(response: Message | Encoded) -> Iterator[bytes]:
    """The JSON of `response`, one part for each step. A part may be empty."""
    if isinstance(response, Encoded):
        merged = {}
        for part in response.parts:
            for field, value in response.kind.FromString(part).ListFields():
                is_complete = len(response.parts) == 1 or isinstance(value, Message | int | bytes | str)
                merged[field] = value if is_complete else _repeated(response, field.name)
            yield b""
        fields = sorted(merged.items(), key=lambda each: each[0].number)
    else:
        fields = [*response.ListFields()]
    pieces, size = [], 0
    for piece in _pieces(fields):
        pieces.append(piece)
        size += len(piece)
        if len(pieces) == _STEP_PIECES or size > _STEP_CHARACTERS:
            yield "".join(pieces).encode()
            pieces, size = [], 0
    yield "".join(pieces).encode()


def _repeated(response: Encoded, name: str) -> Iterator[Any]:
    """The items of a field. Merging the parts would double the memory of the response."""
    for part in response.parts:
        yield from getattr(response.kind.FromString(part), name)


def _pieces(fields: Iterable[tuple[Any, Any]]) -> Iterator[str]:
    """The output of `json_format`, produced incrementally and much faster."""
    text, comma = "{", ""
    for field, value in fields:
        text += f'{comma}"{field.name}":'
        comma = ","
        if isinstance(value, Message):
            yield text
            yield from _pieces(value.ListFields())
            text = ""
        elif isinstance(value, int | bytes | str):
            text += _scalar(field, value)
        else:
            for position, each in enumerate(value):
                yield "," if position else text + "["
                yield from _pieces(each.ListFields()) if field.message_type is not None else (_scalar(field, each),)
            text = "]"
    yield text + "}"


def _scalar(field: FieldDescriptor, value: Any) -> str:
    if type(value) is bytes:
        return f'"{b64encode(value).decode()}"'
    if field.type in _INTEGERS:
        return f'"{value}"'
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return f'"{field.enum_type.values_by_number[value].name}"'
    return json.dumps(value)
