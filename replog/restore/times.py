"""Parses points in time, in the spellings of logs, shells and people."""

from __future__ import annotations

import re
import time
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final
from zoneinfo import ZoneInfo

from replog.errors import ConfigError
from replog.validation import parsing

_ALLOWED: Final = (
    "a time such as 2026-03-01T14:30:00Z, '2026-03-01 15:30 +01:00', '2026-03-01 15:30 Europe/Berlin', "
    "'2026-03-01 15:30' (local time), @1772375400 or '10m ago'"
)
_UNIX: Final = re.compile(r"@?([0-9]{10}(?:\.[0-9]+)?)|@?([0-9]{13})")
_NAMED_ZONE: Final = re.compile(r"(.*[0-9])[ \[]*(?<![A-Za-z])([A-Za-z][A-Za-z_]+(?:/[\w+-]+)*)\]?")
_FORMATS: Final = (
    "%a %b %d %H:%M:%S %Y",
    "%a %b %d %I:%M:%S %p %Y",
    "%a %Y-%m-%d %H:%M:%S",
    "%a, %d %b %Y %H:%M:%S",
)
"""As printed by `date`, systemd, `date -R` and HTTP. An offset may follow."""
_ISO: Final = re.compile(
    r"""
    (?P<date> [0-9]{4} -? (?: [0-9]{2} -? [0-9]{2} | W [0-9]{2} (?: -? [0-9] )? ) )
    (?: [^0-9+-]
        (?! [0-9]{2} - [0-9]{2} (?: - | $ ) )  # 14-15 may mean 14:15
        (?P<clock> [0-9]{2} (?: :? [0-9]{2} (?P<seconds> :? [0-9]{2} )? )? )
        (?(seconds) (?: [.,:]? (?P<fraction> [0-9]+ ) )? | (?: [.,] 0+ )? )  # and so may 14.15
        (?: (?: [ ]GMT | [^0-9+-] )?
            (?P<zone> Z | \+ [0-9:.]+ | - (?: 0[0-9] | 1[0-2] | [0-9]{2} :? [0-9]{2} ) [0-9:.]* )
        )?
    )?
    """,
    re.VERBOSE,
)
"""The spellings that have one reading. `fromisoformat` accepts more, and guesses."""
_MISREAD_OFFSET: Final = re.compile(r"\.0*[1-9]|^[+-][0-9]{2}:?[6-9]")
"""`fromisoformat` takes +05.5 for five hours and half a second, and +05:75 for +06:15."""


def parse_time(source: str, value: object) -> datetime:
    """An aware time in UTC. One without a zone is local time. Raises `ConfigError`."""
    try:
        moment = value if isinstance(value, datetime) else _parse(parsing.string(source, value))
        # Only a time that a change of daylight saving skips or repeats depends on the fold.
        is_clear = moment.replace(fold=0).astimezone(UTC) == moment.replace(fold=1).astimezone(UTC)
        if is_clear or (isinstance(value, datetime) and moment.tzinfo is not None):
            return moment.astimezone(UTC)
    except (ValueError, OverflowError, LookupError, OSError, ConfigError):
        raise ConfigError(source, value, _ALLOWED) from None
    raise ConfigError(source, value, "a time with a UTC offset, as the clocks changed during that hour")


def _parse(text: str) -> datetime:
    text = " ".join(text.split())
    if unix := _UNIX.fullmatch(text):
        return datetime.fromtimestamp(float(unix[1]) if unix[1] else int(unix[2]) / 1000, UTC)
    if text.lower().endswith(" ago"):
        return datetime.now(UTC) - timedelta(seconds=parsing.duration("time", text[: -len(" ago")]))
    # `date` has the year last.
    text = re.sub(r"(:[0-9]{2}(?: [AP]M)?) ([A-Z]{3,5}|[+-][0-9]{2,4}) ([0-9]{4})$", r"\1 \3 \2", text)
    text = re.sub(r"(?i) ?(?<!/)(?:UTC|GMT)([+-])([0-9]{1,2})\b", lambda offset: f" {offset[1]}{offset[2]:0>2}", text)
    named = _NAMED_ZONE.fullmatch(text)
    moment = _parse_without_name(named[1] if named else text)
    if named and named[2].upper() == ("PM" if moment.hour < 12 else "AM"):  # it must not pass for a zone's name
        raise ValueError(text)
    if named is None or moment.tzinfo is not None:  # an offset is exact, as in Go's "+0100 CET"
        return moment
    return moment.replace(tzinfo=_zone(named[2], moment))


def _parse_without_name(text: str) -> datetime:
    text = re.sub(r"( [+-][0-9]{2})$", r"\g<1>00", text)
    for form in (*_FORMATS, *(f"{each} %z" for each in _FORMATS)):
        try:
            return datetime.strptime(text, form)  # noqa: DTZ007 - the caller adds the zone
        except ValueError:
            continue
    text = re.sub(r"^([0-9]{4})/([0-9]{2})/", r"\1-\2-", text.upper())
    text = re.sub(r"(?<=[0-9]{2}[ T])([0-9]:)", r"0\1", text)
    text = re.sub(r" (?=[+-][0-9]|Z$)", "", text)
    # After a week date, a dash is a separator if what follows is no zone's offset.
    text = re.sub(r"(W[0-9]{2}-?[0-9])-(?=1[3-9]|2[0-3]|[0-9]{2}:?[0-9]{2}:?[0-9]{2}|[0-9:]+[Z+])", r"\1T", text)
    if not (found := _ISO.fullmatch(text)) or _MISREAD_OFFSET.search(found["zone"] or ""):
        raise ValueError(text)
    fraction = f".{found['fraction']}" if found["fraction"] else ""
    return datetime.fromisoformat(f"{found['date']}T{found['clock'] or '00'}{fraction}{found['zone'] or ''}")


def _zone(name: str, moment: datetime) -> tzinfo | None:
    """Abbreviations of other zones than the local one are refused, since most name several."""
    if name.upper() in ("UTC", "GMT"):
        return UTC
    if name in time.tzname:
        local = (moment.replace(fold=fold).astimezone() for fold in (0, 1))
        out_of_season = timezone(timedelta(seconds=-(time.timezone if name == time.tzname[0] else time.altzone)))
        zones = [each.tzinfo for each in local if each.tzname() == name]
        return None if len({*zones}) > 1 else next(iter(zones), out_of_season)
    if "/" not in name:
        raise ValueError(name)
    return ZoneInfo(name)
