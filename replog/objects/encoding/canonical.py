"""Encodings and comparisons that ignore what differs between healthy nodes.

Sets iterate in another order in each process, and a restarted node may hold 1.0 for 1.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from copy import copy
from typing import Any, Final

import msgspec

from replog.objects.encoding import records, scalars, tags
from replog.objects.encoding.converters import FROZEN_MAPPINGS, PLAIN
from replog.objects.encoding.records import field_names

_encode: Final = msgspec.msgpack.Encoder().encode
_UNCHANGED: Final = PLAIN - {float}
_WHOLE_MAX: Final = 2.0**53
"""Floats represent all integers up to this exactly."""


def encode_in_order(value: Any) -> bytes:
    """Encode `value` canonically, so that sets and floats give the same bytes in every process."""
    return _encode(_rebuilt(value, _sorted))


def encode_numbers(value: Any) -> bytes:
    """Like `encode_in_order`, for a value without sets. Dicts keep their order."""
    return _encode(_rebuilt(value, _whole))


def comparable(value: Any) -> bytes:
    """Like `encode_in_order`, for every supported type. The result cannot be decoded."""
    return encode_loosely(_rebuilt(value, _sorted))


def with_sorted_sets(value: Any) -> Any:
    return _rebuilt(value, lambda kind, items: kind(items) if kind in (float, dict) else _sorted(kind, items))


def _stand_in(value: Any) -> Any:
    """A value that msgspec can encode, for one that only a `ValueCodec` can."""
    cls = type(value)
    if cls in scalars.REGISTERED:
        return _rebuilt(scalars.REGISTERED[cls].encode(value), _sorted)
    if cls is deque or records.is_model(cls):
        return _rebuilt(list(value) if cls is deque else dict(records.values_of(value)), _sorted)
    if cls in scalars.BY_CLASS or cls.__module__.startswith("pydantic"):
        return str(value)
    raise TypeError(f"Encoding objects of type {cls.__name__} is unsupported")


encode_loosely: Final = msgspec.msgpack.Encoder(enc_hook=_stand_in).encode


def _rebuilt(value: Any, make: Callable[[type, Any], Any]) -> Any:
    """Copy `value`, rebuilding each set, dict and float with `make(type, content)`.

    Lists of other plain values are shared, not copied.
    """
    kind: Any = type(value)
    if kind in _UNCHANGED:
        return value
    if kind is float:
        return make(kind, value)
    if isinstance(value, set | frozenset):
        return make(kind, [_rebuilt(item, make) for item in value])
    if isinstance(value, dict) or kind in FROZEN_MAPPINGS:
        return make(dict, [(_rebuilt(key, make), _rebuilt(part, make)) for key, part in value.items()])
    if isinstance(value, list | tuple):
        if _UNCHANGED.issuperset(map(type, value)):
            return value
        parts = [_rebuilt(part, make) for part in value]
        return parts if isinstance(value, list) else getattr(kind, "_make", tuple)(parts)
    names = field_names(kind)
    if not names:
        return value
    changed = copy(value)
    put = msgspec.structs.force_setattr if isinstance(value, msgspec.Struct) else object.__setattr__
    for name in names:
        put(changed, name, _rebuilt(getattr(value, name), make))
    return changed


def _whole(kind: type, items: Any) -> Any:
    """Turn whole floats into ints: a restarted node may hold 0.0 or -0.0 where others hold 0."""
    return int(items) if kind is float and items.is_integer() and abs(items) <= _WHOLE_MAX else kind(items)


def _sorted(kind: type, items: Any) -> Any:
    """Canonicalize a set as a tuple, which encodes the same way, or a dict as a sorted dict.

    Items are sorted by their encoding, because they may not be comparable.
    """
    if kind is float:
        return _whole(kind, items)
    if kind is dict:
        return dict(sorted(items, key=lambda item: encode_loosely(item[0])))
    return tuple(sorted(items, key=encode_loosely))


def round_trips(again: bytes, encoded: bytes) -> bool:
    """Whether `again`, the result of decoding and re-encoding `encoded`, has lost nothing.

    Set order is ignored: it differs between processes, and all nodes must agree on the answer.
    """
    if again == encoded:
        return True
    try:
        return subsumes(msgspec.msgpack.decode(again), msgspec.msgpack.decode(encoded))
    except msgspec.DecodeError:  # a dict has object keys, which only their class can decode
        return Counter(again) == Counter(encoded)


def round_trips_tagged(again: bytes, encoded: bytes) -> bool:
    """Like `round_trips`, for the output of a `ValueCodec`."""
    return again == encoded or round_trips(tags.untagged(again), tags.untagged(encoded))


def subsumes(read: Any, given: Any) -> bool:
    """Whether `read` contains all of `given`. It may have additional parameters and fields."""
    if isinstance(read, dict) and isinstance(given, dict):
        if not given.keys() <= read.keys():  # there may be sets in the keys
            read, given = ({_in_any_order(key): value for key, value in each.items()} for each in (read, given))
        return all(key in read and subsumes(read[key], value) for key, value in given.items())
    if isinstance(read, list) and isinstance(given, list):
        in_order = len(read) >= len(given) and all(map(subsumes, read, given))
        return in_order or _in_any_order(read) == _in_any_order(given)  # they may have been sets
    return bool(read == given or given != given)


def _in_any_order(value: Any) -> str:
    """Equal for values that differ in the order of sets, or in 1 and 1.0."""
    if isinstance(value, list | tuple):
        return f"[{', '.join(sorted(map(_in_any_order, value)))}]"
    if isinstance(value, dict):
        parts = (f"{_in_any_order(key)}: {_in_any_order(part)}" for key, part in value.items())
        return f"{{{', '.join(sorted(parts))}}}"
    return repr(float(value) if type(value) is int and abs(value) <= 2**53 else value)
