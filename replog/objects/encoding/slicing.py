"""Encodes a large collection in slices, because the encoder blocks all threads until it returns."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Generator
from itertools import islice
from time import sleep
from typing import Any, Final

import msgspec

from replog.objects.encoding import tags
from replog.objects.encoding.converters import MAPPINGS, Items, Map
from replog.objects.encoding.mistyped import AttributeCodec, StoredValue

Storing = Generator[None, None, StoredValue]
_ITEMS_MIN: Final = 16
SLICE_BYTES: Final = 12 * 1024
_MAP_32, _ARRAY_32 = b"\xdf", b"\xdd"
_HEADER_BYTES: Final = {0xDC: 3, 0xDD: 5, 0xDE: 3, 0xDF: 5}
"""By the first byte of a map or an array. All others have a header of one byte."""


def store_in_slices(codec: AttributeCodec, value: Any) -> Storing:
    """Return what `codec.store(value)` would, apart from the length of the header."""
    root, cls = codec.model.root, type(value)
    member = root.member_for(cls)
    is_divisible = isinstance(member, Items | Map) and (member is root or not root.is_labelled)
    if not is_divisible or cls not in (*MAPPINGS, list, deque, set) or len(value) <= _ITEMS_MIN or _has_limits(member):
        return codec.store(value)
    is_map = isinstance(value, dict)
    items, count, mismatch, tag = iter(value.items() if is_map else value), 1, "", None
    parts: list[bytes | memoryview] = [(_MAP_32 if is_map else _ARRAY_32) + len(value).to_bytes(4)]
    slices = []
    while some := (dict if is_map else list)(islice(items, count)):
        stored = codec.store(_like(value, some))
        content = opened = tags.open_tags(msgspec.Raw(stored.data))
        if isinstance(opened, tags.Tagged):
            if opened.name == tags.MISTYPED:  # the collection itself is, as a `defaultdict` with a lambda
                return codec.store(value)
            tag, content = opened, opened.content
        body = memoryview(content)  # type: ignore[arg-type]  # a collection has at most one tag
        parts.append(body[_HEADER_BYTES.get(body[0], 1) :])
        slices.append(stored.data)
        mismatch = mismatch or stored.mismatch
        count = max(1, min(2 * count, count * SLICE_BYTES // len(body)))
        yield
    data = b"".join(parts)
    data = data if tag is None else tags.write(tags.Tagged(tag.name, msgspec.Raw(data), *tag.details))
    return StoredValue(data, mismatch, slices)


def let_others_run() -> None:
    """Release the GIL between two slices, or the event loop waits 5 ms after each system call."""
    sleep(0)


def _has_limits(converter: Any) -> bool:
    return converter.info.min_length is not None or converter.info.max_length is not None


def _like(container: Any, items: Any) -> Any:
    cls = type(container)
    if cls is defaultdict:
        return defaultdict(container.default_factory, items)
    return deque(items, container.maxlen) if cls is deque else items if cls is type(items) else cls(items)
