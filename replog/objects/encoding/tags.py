"""Tags: msgpack extension values that record what a declared type does not say about a value.

A value is encoded as msgspec encodes it. If that would decode to something else, such as a list for
a tuple or UTC for Asia/Tokyo, it is wrapped in a tag::

    Ext(82, ["tuple", [1, 2]])
    Ext(82, ["datetime", "2026-03-01T01:00:00+09:00", 0, "Asia/Tokyo"])

The second item, the content, is always the untagged encoding. Tags require cluster version 4.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec
from msgspec.msgpack import Decoder, Encoder, Ext

CODE: Final = 82
MISTYPED: Final = "mistyped"
"""The tag of a value that is stored by its runtime type (`replog.objects.encoding.mistyped`)."""
MAP_HEADERS: Final = {**dict.fromkeys(range(0x80, 0x90), 1), 0xDE: 3, 0xDF: 5}
"""The length of a msgpack map's header, by its first byte."""
_ARRAY_HEADERS: Final = frozenset((*range(0x90, 0xA0), 0xDC, 0xDD))
_EXTENSION_HEADERS: Final = frozenset((0xC7, 0xC8, 0xC9, *range(0xD4, 0xD9)))
_SLICE_ITEMS_MAX: Final = 2**16 - 1
"""The most that a header of three bytes can count."""


class Tagged:
    """A value with the name of its type, and the `details` that its content lacks."""

    __slots__ = ("content", "details", "name")

    def __init__(self, name: str, content: Any, *details: Any) -> None:
        self.name, self.content, self.details = name, content, details


class Pairs:
    """A map whose keys a dict cannot hold, because they are maps or lists themselves."""

    __slots__ = ("_pairs",)

    def __init__(self, pairs: Iterable[tuple[Any, Any]]) -> None:
        self._pairs = list(pairs)

    def items(self) -> list[tuple[Any, Any]]:
        return self._pairs


def parse(data: bytes | memoryview | msgspec.Raw) -> Any:
    """Decode msgpack to plain values, `Tagged` and `Pairs`. Raises `msgspec.DecodeError`."""
    try:
        return _parse(data)
    except (msgspec.DecodeError, TypeError) as error:
        if "hashable" not in str(error):
            raise
        return _parse_parts(bytes(data), error)


def _parse_parts(data: bytes, error: Exception) -> Any:
    if data[0] not in MAP_HEADERS:
        try:
            parts = _split(data)
        except msgspec.ValidationError:
            raise msgspec.ValidationError(str(error)) from None
        return [parse(each) for each in parts]
    flat = map(parse, split_map(data)[1])
    return Pairs(zip(flat, flat, strict=True))


def split_map(data: bytes) -> tuple[bytes, list[msgspec.Raw]]:
    """The header of a map, and its keys and values in turn. No dict could hold records as keys."""
    start = MAP_HEADERS[data[0]]
    count = data[0] - 0x80 if start == 1 else int.from_bytes(data[1:start])
    return data[:start], _split(b"\xdd" + (2 * count).to_bytes(4) + data[start:])  # the same bytes as an array


def open_tags(raw: msgspec.Raw) -> Tagged | msgspec.Raw:
    """Decode only the tags around a value, and leave the value itself encoded."""
    extension = msgspec.msgpack.decode(raw) if is_extension(raw) else None
    if type(extension) is not Ext or extension.code != CODE:
        return raw
    name, content, *details = _split(extension.data)
    return Tagged(parse(name), open_tags(content), *map(parse, details))


def split_container(raw: msgspec.Raw) -> tuple[list[msgspec.Raw], bool] | None:
    """The encoded parts of an array or a map, and whether it is a map; None for other values."""
    first = memoryview(raw)[0]
    if first in MAP_HEADERS:
        return split_map(bytes(raw))[1], True
    return (_split(raw), False) if first in _ARRAY_HEADERS else None


def slices(raw: msgspec.Raw, size_bytes: int) -> Iterator[msgspec.Raw]:
    """Divide an array or a map into smaller ones with its tag. Other values have no slices."""
    opened = open_tags(raw)
    tag, content = (opened, opened.content) if isinstance(opened, Tagged) else (None, opened)
    if type(content) is not msgspec.Raw or (tag is not None and tag.name == MISTYPED):
        return
    parts, is_map = split_container(content) or ([], False)
    width = 2 if is_map else 1
    step = width * min(max(1, size_bytes * len(parts) // width // len(raw)), _SLICE_ITEMS_MAX)
    for start in range(0, len(parts), step):
        count = len(some := parts[start : start + step]) // width
        short, long = (0x80, 0xDE) if is_map else (0x90, 0xDC)
        header = bytes([short + count]) if count < 16 else bytes([long]) + count.to_bytes(2)
        made = msgspec.Raw(b"".join([header, *some]))
        yield made if tag is None else msgspec.Raw(write(Tagged(tag.name, made, *tag.details)))


def parse_extension(code: int, data: memoryview) -> Tagged | Ext:
    """The `ext_hook` of a msgpack decoder."""
    if code != CODE:
        return Ext(code, bytes(data))
    match parse(data):
        case [str(name), content, *details]:
            return Tagged(name, content, *details)
    raise msgspec.ValidationError("malformed type tag")


def _write_part(part: object) -> Any:
    if type(part) is Tagged:
        return Ext(CODE, write([part.name, part.content, *part.details]))
    return _as_map(part, write)


def _strip_part(part: object) -> Any:
    return part.content if type(part) is Tagged else _as_map(part, _write_untagged)


def _as_map(part: object, encode: Any) -> msgspec.Raw:
    if type(part) is not Pairs:
        raise TypeError(f"Encoding objects of type {type(part).__name__} is unsupported")
    pairs = part.items()
    count = len(pairs)
    header = bytes([0x80 + count]) if count < 16 else b"\xdf" + count.to_bytes(4)
    return msgspec.Raw(header + b"".join([encode(each) for pair in pairs for each in pair]))


_parse: Final = Decoder(ext_hook=parse_extension).decode
_split: Final = Decoder(list[msgspec.Raw]).decode
_write_untagged: Final = Encoder(enc_hook=_strip_part).encode
write: Final = Encoder(enc_hook=_write_part).encode
"""The inverse of `parse`."""


def untagged(data: bytes | msgspec.Raw) -> bytes:
    """`data` with each tag replaced by its content. Raises `msgspec.DecodeError`."""
    return _write_untagged(parse(data))


def is_extension(raw: msgspec.Raw) -> bool:
    """Whether `raw` is a msgpack extension value, as every tag is."""
    return memoryview(raw)[0] in _EXTENSION_HEADERS


def convert_content(raw: msgspec.Raw, convert: Callable[[msgspec.Raw], msgspec.Raw]) -> msgspec.Raw | None:
    """Apply `convert` to the content of a tag. Returns None if `raw` is not a tag."""
    if not is_extension(raw):
        return None
    extension = msgspec.msgpack.decode(raw)
    if type(extension) is not Ext or extension.code != CODE:
        return None
    name, content, *details = _split(extension.data)
    if parse(name) == MISTYPED:
        return raw  # its content does not have the shape that `convert` expects
    return msgspec.Raw(write(Ext(CODE, write([name, convert(content), *details]))))


def number_in(raw: msgspec.Raw) -> int | float | None:
    """The number that `raw` encodes, with or without a tag; None for any other value."""
    tree = parse(raw)
    value = tree.content if type(tree) is Tagged and tree.name == "int" else tree
    return value if type(value) in (int, float) else None


def tag_names(tree: Any) -> Iterator[str]:
    """The names of all tags in the output of `parse`."""
    return (each.name for each in tags_in(tree))


def tags_in(tree: Any) -> Iterator[Tagged]:
    """All tags in the output of `parse`."""
    if type(tree) is Tagged:
        yield tree
        yield from tags_in(tree.content)
    elif isinstance(tree, dict | Pairs | list | tuple):
        for part in tree if isinstance(tree, list | tuple) else tree.items():
            yield from tags_in(part)
