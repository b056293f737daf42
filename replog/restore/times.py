"""Parses points in time, in the spellings of logs, shells and people."""

from __future__ import annotations

import re
import time
from datetime import UTC, datetime, timedelta, tzinfo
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
    "%a, %d %b %Y %H:%M:%S %z",
    "%a, %d %b %Y %H:%M:%S",
)
"""As printed by `date`, systemd, `date -R` and HTTP."""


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
    text = re.sub(r"(:[0-9]{2}(?: [AP]M)?) ([A-Z]{3,5}) ([0-9]{4})$", r"\1 \3 \2", text)  # `date` has the year last
    text = re.sub(r"(?i)(?<!/)(?:UTC|GMT)([+-])([0-9]{1,2})\b", lambda offset: f"{offset[1]}{offset[2]:0>2}", text)
    named = _NAMED_ZONE.fullmatch(text)
    moment = _parse_without_name(named[1] if named else text)
    if named is None or moment.tzinfo is not None:  # an offset is exact, as in Go's "+0100 CET"
        return moment
    return moment.replace(tzinfo=_zone(named[2]))


def _parse_without_name(text: str) -> datetime:
    for form in _FORMATS:
        try:
            return datetime.strptime(text, form)  # noqa: DTZ007 - the caller adds the zone
        except ValueError:
            continue
    text = re.sub(r"^([0-9]{4})/([0-9]{2})/", r"\1-\2-", text.upper())
    text = re.sub(r"(?<=[0-9]{2}[ T])([0-9]:)", r"0\1", text)
    if re.match(r"(?:[0-9]{4}-[0-9]{2}-[0-9]{2}|[0-9]{8}) ?[+-]", text):
        raise ValueError(text)  # `fromisoformat` would read the offset as the time of day
    return datetime.fromisoformat(re.sub(r" (?=[+-][0-9]|Z$)", "", text))


def _zone(name: str) -> tzinfo | None:
    """None means local time. Other abbreviations are refused, since most name several zones."""
    if name.upper() in ("UTC", "GMT"):
        return UTC
    if name in time.tzname:
        return None
    if "/" not in name:
        raise ValueError(name)
    return ZoneInfo(name)
