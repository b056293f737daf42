"""Shortcuts for the date functions in a bulk update. None of them changes a result.

A replaced function evaluates the built-in one on a second connection, which costs over ten times as
much as a direct call. Most calls only convert a time in SQLite's usual form, or move or format its
day. The first kind needs no SQL, and for the second SQLite evaluates each distinct day once.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable
from datetime import datetime
from typing import Any, Final

from replog.sqlite.functions import reads_clock

_moves_day: Final = re.compile(
    r"[+-]?\d{1,5} (?:day|month|year)s?|start of (?:day|month|year)|weekday [0-6]", re.ASCII
).fullmatch
_SEPARATORS: Final = frozenset(("-- ::", "-- ::.", "--T::", "--T::.", "--"))
"""Every third character of a time in the usual form, from the fifth on."""
_EPOCH: Final = datetime.fromisoformat("1970-01-01")
_DAY_SECONDS: Final = 86_400
_JULIAN_SECONDS: Final = 210_866_760_000
_PROBE: Final = ("13:14:15", 47_655)
"""A time of day that differs from midnight in every format, and its seconds."""
_DAYS_MAX: Final = 4096
_FORMS_MAX: Final = 8
_TEXT_MAX: Final = 64
_ARGUMENTS_MAX: Final = 8
_parse: Final = datetime.fromisoformat


def _usual_time(value: Any) -> datetime | None:
    """The time, if all versions of SQLite read it as Python does. They differ on February 30."""
    if type(value) is not str or (separators := value[4:20:3]) not in _SEPARATORS or value < "1":
        return None
    try:
        time = _parse(value)
    except ValueError:
        return None
    if len(value) == 19 and len(separators) == 5:
        return time if time.hour or value[11] == "0" else None  # newer Pythons accept 24:00:00
    if len(value) == 10:
        return time
    # SQLite may round `.999` up to the next second.
    has_fraction = len(separators) == 6 and value[20:].isdigit() and time.microsecond < 999_000
    return time if has_fraction and value[11:13] != "24" else None


class _Form:
    """The calls of a function that have the same format and modifiers."""

    def __init__(self, modifiers: tuple[str, ...]) -> None:
        self.is_unix = modifiers[:1] == ("unixepoch",)
        self.moves_days = all(map(_moves_day, modifiers[self.is_unix :]))
        self.days: dict[str | int, tuple[Any, bool]] = {}
        """The result at midnight, and whether it holds for the whole day."""


def replace_date_function(
    connection: sqlite3.Connection, name: str, plain: sqlite3.Connection, general: Callable[..., Any]
) -> None:
    """`plain` has the built-in function. `general` gets the calls that may read the clock."""
    function = _with_cache(name, plain, general)
    connection.create_function(name, -1, function, deterministic=True)
    if conversion := _conversion(name, function):
        connection.create_function(name, 1, conversion, deterministic=True)


def _conversion(name: str, function: Callable[[Any], Any]) -> Callable[[Any], Any] | None:
    """The function for a single argument."""

    def date(value: Any) -> Any:
        # A call of `_usual_time` would add a quarter to the cost of the most common case.
        if type(value) is str and value[4::3] == "-- ::" and value > "1":
            try:
                if _parse(value).hour:
                    return value[:10]
            except ValueError:
                pass
        return value[:10] if _usual_time(value) else function(value)

    def time(value: Any) -> Any:
        return value[11:19] or "00:00:00" if _usual_time(value) else function(value)

    def date_and_time(value: Any) -> Any:
        return value[:19] if _usual_time(value) and value[10:11] == " " else function(value)

    def unixepoch(value: Any) -> Any:
        if parsed := _usual_time(value):
            since = parsed - _EPOCH
            return since.days * _DAY_SECONDS + since.seconds
        return function(value)

    def julianday(value: Any) -> Any:
        if (parsed := _usual_time(value)) and not parsed.microsecond:
            return ((parsed - _EPOCH).total_seconds() + _JULIAN_SECONDS) / _DAY_SECONDS
        return function(value)

    conversions = {"date": date, "time": time, "datetime": date_and_time, "julianday": julianday}
    if sqlite3.sqlite_version_info >= (3, 38):
        conversions["unixepoch"] = unixepoch
    return conversions.get(name)


def _with_cache(name: str, plain: sqlite3.Connection, general: Callable[..., Any]) -> Callable[..., Any]:
    first, execute = int(name == "strftime"), plain.cursor().execute
    calls = [f'SELECT "{name}"({",".join("?" * count)})' for count in range(_ARGUMENTS_MAX + 1)]
    forms: dict[tuple[Any, ...], _Form] = {}

    def add_form(texts: tuple[Any, ...]) -> _Form | None:
        """`texts` are all arguments but the time."""
        is_small = len(texts) < _ARGUMENTS_MAX and all(type(each) is str and len(each) < _TEXT_MAX for each in texts)
        if not is_small or name == "timediff" or reads_clock("date", (0, *texts[first:])):
            return None
        if len(forms) >= _FORMS_MAX:
            forms.clear()
        return forms.setdefault(texts, _Form(texts[first:]))

    def add_day(form: _Form, day: str | int, given: tuple[Any, ...]) -> tuple[Any, bool]:
        times = (day, f"{day} {_PROBE[0]}") if isinstance(day, str) else (day, day + _PROBE[1])
        midnight, later = (
            execute(calls[len(given)], (*given[:first], time, *given[first + 1 :])).fetchone()[0] for time in times
        )
        if len(form.days) >= _DAYS_MAX:
            form.days.clear()
        return form.days.setdefault(day, (midnight, midnight == later))

    def function(*given: Any) -> Any:
        texts = given[:1] + given[2:] if first else given[1:]
        if len(given) <= first or not (form := forms.get(texts) or add_form(texts)):
            return general(name, *given)
        value = given[first]
        if type(value) is str:
            if form.moves_days and not form.is_unix and _usual_time(value):
                midnight, is_constant = form.days.get(value[:10]) or add_day(form, value[:10], given)
                if is_constant or len(value) == 10:
                    return midnight
                if name == "datetime" and midnight:
                    return midnight[:-8] + value[11:19]
            elif not value[:1].isdigit():
                return general(name, *given)
        elif type(value) is int and form.is_unix and form.moves_days and 0 <= value < 1 << 34:
            day = value - value % _DAY_SECONDS
            midnight, is_constant = form.days.get(day) or add_day(form, day, given)
            if is_constant:
                return midnight
        elif type(value) is bytes:
            return general(name, *given)
        return execute(calls[len(given)], given).fetchone()[0]

    return function
