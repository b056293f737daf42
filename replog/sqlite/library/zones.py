"""Time zones that travel with their rules, because the zone databases of the nodes may differ.

The client extends a name such as `Europe/Paris` by its own compressed TZif file. The rules are thus
part of the logged statement, or of the definition of an index, and a replay years later has the
same result. A node never opens a zone database. UTC and fixed offsets need no rules.
"""

from __future__ import annotations

import re
import zlib
import zoneinfo
from base64 import b64decode, b64encode
from contextlib import suppress
from datetime import UTC, timedelta, tzinfo
from functools import lru_cache
from importlib import import_module, resources
from io import BytesIO
from pathlib import Path
from typing import Final, NamedTuple

from replog.sqlite.statements import located_tokens

_SEPARATOR: Final = " TZif:"
_FILE_BYTES_MAX: Final = 64 << 10
_NAME_AND_OFFSET: Final = re.compile(r"(.*?)(?:([+-])(\d\d)(?::?(\d\d))?)?", re.ASCII | re.DOTALL)
_FIRST_ZONE_ARGUMENT: Final = {
    **dict.fromkeys(("django_datetime_cast_date", "django_datetime_cast_time"), 1),
    **dict.fromkeys(("django_date_trunc", "django_time_trunc", "django_datetime_trunc", "django_datetime_extract"), 2),
}
_MemorySafeZone: Final[type[zoneinfo.ZoneInfo]] = import_module("zoneinfo._zoneinfo").ZoneInfo
"""The class in pure Python. The one in C trusts the indexes in its file."""


class MissingRules(Exception):
    """A function was given only the name of a zone."""


class Zone(NamedTuple):
    rules: tzinfo
    offset: timedelta
    """What a name such as `UTC+05:30` adds."""


def _split(name: str) -> tuple[str, timedelta]:
    found = _NAME_AND_OFFSET.fullmatch(name)
    assert found is not None
    if not found[2] or found[1] == "Etc/GMT":  # there the number is part of the zone's name
        return name, timedelta()
    offset = timedelta(hours=int(found[3]), minutes=int(found[4] or 0))
    return found[1] or "UTC", -offset if found[2] == "-" else offset


@lru_cache(maxsize=64)
def zone_of(argument: str) -> Zone:
    """Decode the argument of a function on a node."""
    name, _, encoded = argument.partition(_SEPARATOR)
    key, offset = _split(name)
    if key == "UTC":
        return Zone(UTC, offset)
    if not encoded:
        raise MissingRules(name)
    data = zlib.decompressobj().decompress(b64decode(encoded), _FILE_BYTES_MAX)
    # The parser would search a truncated file for its last line feed for ever.
    return Zone(_MemorySafeZone.from_file(_FiniteFile(data)), offset)


class _FiniteFile(BytesIO):
    def read(self, size: int | None = -1, /) -> bytes:
        if not (data := super().read(size)) and size:
            raise EOFError
        return data


@lru_cache(maxsize=1024)
def with_rules(name: str) -> str:
    """Add this machine's rules to the name of a zone. An unknown name stays as it is."""
    key, _ = _split(name)
    if key == "UTC" or not re.fullmatch(r"[\w+-]+(?:/[\w+-]+)*", key):
        return name
    files: list[resources.abc.Traversable] = [Path(directory, key) for directory in zoneinfo.TZPATH]
    with suppress(ImportError):
        files.append(resources.files("tzdata") / "zoneinfo" / key)
    for file in files:
        if file.is_file():
            return name + _SEPARATOR + b64encode(zlib.compress(file.read_bytes())).decode()
    return name


def definition_with_rules(sql: str) -> str:
    """Add the rules to the zones in a definition that Django has written for a local database."""
    if "django_" not in sql.lower():
        return sql
    calls: list[tuple[str, int]] = [("", 0)]  # each open call, and the number of its current argument
    parts, position, previous = [], 0, ""
    for token in located_tokens(sql):
        function, argument = calls[-1]
        if token[1] == "(":
            calls.append((previous, 0))
        elif token[1] == ")":
            calls.pop()
        elif token[1] == ",":
            calls[-1] = function, argument + 1
        elif token[1][0] == "'" and function in _FIRST_ZONE_ARGUMENT and argument >= _FIRST_ZONE_ARGUMENT[function]:
            parts += [sql[position : token.start()], f"'{with_rules(token[1][1:-1])}'"]
            position = token.end()
        previous = token[1].lower()
    return "".join([*parts, sql[position:]])


def without_rules(sql: str) -> str:
    """Reduce the zones in SQL to their names, which is what Django's own functions expect."""
    return re.sub(rf"{_SEPARATOR}[A-Za-z0-9+/=]{{32,}}(?=')", "", sql)
