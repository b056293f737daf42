"""The encodings of single values: numbers, times, paths, addresses and registered types."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable
from datetime import MAXYEAR, MINYEAR, UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from functools import cache
from operator import attrgetter
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Any, Final, NamedTuple, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo, available_timezones

import msgspec

from replog.objects.encoding.tags import Tagged, write
from replog.objects.replicated import Replicated
from replog.text.loggers import named_logger
from replog.validation.arguments import WrongArgument

_T = TypeVar("_T")
_E = TypeVar("_E")
_MINUTE: Final = timedelta(minutes=1)
_MICROSECOND: Final = timedelta(microseconds=1)
_UNTAGGED_ZONES: Final = frozenset({id(None), id(UTC)})
"""By `id`, because a zone may be unhashable, or equal UTC and have another name."""
_fold: Final = attrgetter("fold")
_tzinfo: Final = attrgetter("tzinfo")

logger = named_logger("replog")


class Scalar(NamedTuple):
    """A standard type that a tag can name."""

    name: str
    """Part of the data format."""
    cls: type
    is_text: bool = False
    """msgspec lacks the type; it is encoded as `str(value)`."""


_SCALARS: Final = (
    *(Scalar(cls.__name__, cls) for cls in (int, bytes, bytearray, datetime, time, date, timedelta, UUID, Decimal)),
    Scalar("Path", type(Path()), is_text=True),
    *(Scalar(cls.__name__, cls, is_text=True) for cls in (PurePosixPath, PureWindowsPath)),
    *(
        Scalar(name, getattr(ipaddress, name), is_text=True)
        for name in (f"IPv{version}{what}" for version in (4, 6) for what in ("Address", "Network", "Interface"))
    ),
)
BY_CLASS: Final = {each.cls: each for each in _SCALARS}
BY_NAME: Final = {each.name: each for each in _SCALARS}
CLOCK_TYPES: Final = (datetime, time)


def tagged(value: Any) -> Tagged:
    """Tag a value whose type is in `BY_CLASS`. Raises `ValueError` for an unsupported time zone."""
    scalar = BY_CLASS[type(value)]
    if scalar.cls not in CLOCK_TYPES:
        return Tagged(scalar.name, as_text(value) if scalar.is_text else value)
    offset = value.utcoffset()
    rounded = None if offset is None else timezone(int(offset / _MINUTE) * _MINUTE)  # RFC 3339 has no seconds
    if rounded is not None and getattr(value, "year", None) in (MINYEAR, MAXYEAR):
        rounded = UTC  # the time in UTC may be out of range
    return Tagged(scalar.name, value.replace(tzinfo=rounded).isoformat(), value.fold, _zone_details(value.tzinfo))


def as_text(value: Any) -> str:
    """Raises `ValueError` for a malformed Windows path, whose text parses as another path."""
    text = str(value)
    if type(value) is PureWindowsPath and PureWindowsPath(text) != value:
        raise ValueError(f"{value!r:.80} would arrive as {PureWindowsPath(text)!r:.80}")
    return text


def from_tag(tag: Tagged) -> Any:
    """The inverse of `tagged`. Raises `ValueError`, `TypeError` or `OverflowError`."""
    scalar = BY_NAME[tag.name]
    cls: Any = scalar.cls
    if cls in CLOCK_TYPES:
        fold, zone = tag.details
        value = cls.fromisoformat(tag.content)
        return value.replace(fold=fold, tzinfo=_zone(zone, value.utcoffset()))
    if scalar.is_text:
        return cls(_decoder(str)(write(tag.content)))
    return _decoder(cls)(write(tag.content))


@cache
def _decoder(cls: type) -> Callable[[bytes], Any]:
    return msgspec.msgpack.Decoder(cls).decode


def needs_no_tag(value: datetime | time) -> bool:
    """Whether msgspec's encoding keeps the time zone and the fold."""
    return not value.fold and (value.tzinfo is None or value.tzinfo is UTC)


def need_no_tags(values: list[Any]) -> bool:
    """`needs_no_tag` for all of `values`."""
    if any(map(_fold, values)):
        return False
    return _UNTAGGED_ZONES.issuperset(map(id, map(_tzinfo, values)))


# -- time zones -----------------------------------------------------------------------------------


class MissingZone(tzinfo):
    """Stands in for a zone that this host's time zone database lacks, and keeps its key.

    Rejecting the value instead would make this node diverge from those that have the zone.
    """

    def __init__(self, key: str = "", offset: timedelta | None = None) -> None:
        self.key, self._offset = key, offset

    def utcoffset(self, _: datetime | None, /) -> timedelta | None:
        return self._offset

    def dst(self, _: datetime | None, /) -> timedelta:
        return timedelta(0)

    def tzname(self, _: datetime | None, /) -> str:
        return self.key


_zone_keys: Final = cache(available_timezones)


def _zone_details(zone: tzinfo | None) -> Any:
    """None, the key of a `ZoneInfo`, or a fixed offset in microseconds with its optional name."""
    if zone is None:
        return None
    if type(zone) is MissingZone or (type(zone) is ZoneInfo and zone.key in _zone_keys()):
        return zone.key
    offset = zone.utcoffset(None)
    if offset is None:
        raise ValueError(f"the time zone {zone!r:.80} cannot be encoded; use a ZoneInfo or a fixed offset")
    name = zone.__getinitargs__()[1:] if type(zone) is timezone else ()  # type: ignore[attr-defined]  # as pickle does
    return [offset // _MICROSECOND, *name]


def _zone(details: Any, offset: timedelta | None) -> tzinfo | None:
    if details is None:
        return None
    if type(details) is not str:
        microseconds, *name = details
        return timezone(microseconds * _MICROSECOND, *name)
    if details in _zone_keys():  # `ZoneInfo` opens a file, or imports a package, named after its key
        return ZoneInfo(details)
    _report_missing_zone(details[:100])
    return MissingZone(details, offset)


_reported_zones: Final = set[str]()


def _report_missing_zone(key: str) -> None:
    if key not in _reported_zones and len(_reported_zones) < 100:
        _reported_zones.add(key)
        logger.error("time zone %r is not installed, so its times have a fixed offset here; update tzdata", key)


# -- custom types ---------------------------------------------------------------------------------


class Custom(NamedTuple):
    """The arguments of `register_type`."""

    stored_as: Any
    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]


REGISTERED: Final[dict[type, Custom]] = {}


def register_type(cls: type[_T], stored_as: Any, *, encode: Callable[[_T], _E], decode: Callable[[_E], _T]) -> None:
    """Allow `cls` in the annotations of replicated objects.

    `encode` converts a value to the supported type `stored_as`, and `decode` converts it back::

        replog.register_type(Fraction, str, encode=str, decode=Fraction)

    Both must be deterministic. Register the type on nodes and clients before they use the object,
    for example next to the class. A value that does not come back equal is refused.
    """
    given: Any = cls
    if not isinstance(given, type) or (cls.__module__ == "builtins" and cls not in (complex, range, slice)):
        raise WrongArgument("cls", cls, "a class that has no built-in encoding")
    for name, function in (("encode", encode), ("decode", decode)):
        if not callable(function):
            raise WrongArgument(name, function, "a function of one argument")
    if issubclass(cls, Replicated):
        cls._replog_is_value = True
    REGISTERED[cls] = Custom(stored_as, encode, decode)
