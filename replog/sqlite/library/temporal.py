"""Django's functions on dates, times and durations.

Django stores the first two as ISO text, and a duration as microseconds. A function with two zones
converts its value from the second, in which it is stored, to the first. Text that is no date or
time gives NULL. It is parsed here, since `fromisoformat` accepts more in each version of Python.
"""

# ruff: noqa: DTZ001 - SQLite stores times without a zone
from __future__ import annotations

import operator
import re
from collections.abc import Callable
from datetime import date, datetime, timedelta
from typing import Any, Final

from replog.sqlite.library.zones import zone_of

_TIMESTAMP: Final = re.compile(
    r"(\d{1,4})-(\d\d?)-(\d\d?)(?:[ T](\d\d?):(\d\d?):(\d\d?)(?:\.(\d{1,6})\d*)?(?:[+-][\d:]+)?)?", re.ASCII
)
_MICROSECOND: Final = timedelta(microseconds=1)
_PARTS: Final[dict[str, Callable[[datetime], int]]] = {
    **{name: operator.attrgetter(name) for name in ("year", "month", "day", "hour", "minute", "second", "microsecond")},
    "quarter": lambda at: (at.month + 2) // 3,
    "week": lambda at: at.isocalendar().week,
    "iso_year": lambda at: at.isocalendar().year,
    "iso_week_day": datetime.isoweekday,
    "week_day": lambda at: (2, 3, 4, 5, 6, 7, 1)[at.weekday()],  # Sunday is the first
}
_STARTS: Final[dict[str, Callable[[datetime], datetime]]] = {
    "year": lambda at: datetime(at.year, 1, 1),
    "quarter": lambda at: datetime(at.year, 3 * _PARTS["quarter"](at) - 2, 1),
    "month": lambda at: datetime(at.year, at.month, 1),
    "week": lambda at: datetime.fromordinal(at.toordinal() - at.weekday()),
    "day": lambda at: datetime(at.year, at.month, at.day),
    "hour": lambda at: at.replace(minute=0, second=0, microsecond=0),
    "minute": lambda at: at.replace(second=0, microsecond=0),
    "second": lambda at: at.replace(microsecond=0),
}


def _timestamp(value: object, zone: str | None = None, stored_zone: str | None = None) -> datetime | None:
    if not isinstance(value, str) or not (found := _TIMESTAMP.fullmatch(value)):
        return None
    year, month, day, hour, minute, second = map(int, found.groups("0")[:6])
    try:
        at = datetime(year, month, day, hour, minute, second, int((found[7] or "").ljust(6, "0")))
    except ValueError:
        return None
    if zone is None or zone == stored_zone:
        return at
    source, target = zone_of(stored_zone or "UTC"), zone_of(zone)
    at = (at - source.offset + target.offset).replace(tzinfo=source.rules)
    return at.astimezone(target.rules).replace(tzinfo=None)


def _time_of_day(value: object) -> datetime | None:
    return _timestamp(f"2000-01-01 {value}")


def _extract(part: str, value: object, *zones: str | None) -> int | None:
    return _PARTS[part](at) if (at := _timestamp(value, *zones)) else None


def _extract_from_time(part: str, value: object) -> int | None:
    return _PARTS[part](at) if (at := _time_of_day(value)) else None


def _truncate(unit: str, value: object, *zones: str | None) -> str | None:
    return str(_STARTS[unit](at)) if (at := _timestamp(value, *zones)) else None


def _truncate_to_date(unit: str, value: object, *zones: str | None) -> str | None:
    return str(_STARTS[unit](at).date()) if (at := _timestamp(value, *zones)) else None


def _truncate_to_time(unit: str, value: object, *zones: str | None) -> str | None:
    return str(_STARTS[unit](at).time()) if (at := _timestamp(value, *zones) or _time_of_day(value)) else None


def _date_of(value: object, *zones: str | None) -> str | None:
    return str(at.date()) if (at := _timestamp(value, *zones)) else None


def _time_of(value: object, *zones: str | None) -> str | None:
    return str(at.time()) if (at := _timestamp(value, *zones)) else None


def _microseconds(end: datetime | None, start: datetime | None) -> int | None:
    return (end - start) // _MICROSECOND if end and start else None


def _summand(value: object) -> timedelta | date | float | None:
    if isinstance(value, int | float):
        return value * _MICROSECOND if isinstance(value, int) else value
    at = _timestamp(value)
    return at.date() if at and ":" not in str(value) else at  # a date stays one, whatever is added


def _calculate(symbol: str | None, left: Any, right: Any) -> object:
    """Add a duration to a point in time, or scale a duration by a number."""
    symbol = symbol and symbol.strip()
    if symbol in ("+", "-"):
        left, right = _summand(left), _summand(right)
    if symbol is None or left is None or right is None:
        return None
    if symbol in ("+", "-"):
        return str(left + right if symbol == "+" else left - right)
    if isinstance(left, str | bytes) or isinstance(right, str | bytes):  # `*` would repeat the text
        left, right = float(left), float(right)
    return left * right if symbol == "*" else left / right


TEMPORAL: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    ("django_date_extract", 2): _extract,
    ("django_datetime_extract", 4): _extract,
    ("django_time_extract", 2): _extract_from_time,
    ("django_date_trunc", 4): _truncate_to_date,
    ("django_datetime_trunc", 4): _truncate,
    ("django_time_trunc", 4): _truncate_to_time,
    ("django_datetime_cast_date", 3): _date_of,
    ("django_datetime_cast_time", 3): _time_of,
    ("django_time_diff", 2): lambda *times: _microseconds(*map(_time_of_day, times)),
    ("django_timestamp_diff", 2): lambda *times: _microseconds(*map(_timestamp, times)),
    ("django_format_dtdelta", 3): _calculate,
}
"""The functions by their name and number of arguments."""
