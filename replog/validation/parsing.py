"""Values as people write them: one parser for the configuration file, the environment and the CLI.

Every function takes the `source` of a value (a field, variable or option) and the value, which is
text or a TOML value. It returns the canonical form, or raises a `ConfigError` that names the cause.
Ranges are checked where the value is used.
"""

from __future__ import annotations

import difflib
import math
import os
import re
from collections.abc import Iterable, Mapping, Sequence
from fractions import Fraction
from ipaddress import IPv6Address
from typing import Final

from replog.config import check_address
from replog.errors import ConfigError
from replog.text.loggers import named_logger

logger = named_logger("replog")

LOG_LEVELS: Final = ("debug", "info", "warning", "error")
ALL_INTERFACES: Final = "0.0.0.0"  # noqa: S104 - what ":7000" means for a listener
LOOPBACK: Final = "127.0.0.1"

# -- text -----------------------------------------------------------------------------------------

_INVISIBLE: Final = "\ufeff\u200b\u200e\u200f\u2060"
"""Left behind by editors, and by copying from a web page or a dialog."""
_QUOTES: Final = ('""', "''", "“”", "‘’", "„“")


def trim(text: str) -> str:
    """`text` without surrounding white space and one pair of quotes.

    Docker's ``--env-file``, Compose lists and scripts with CRLF all pass these on.
    """
    text = text.strip().strip(_INVISIBLE).strip()
    if len(text) >= 2 and text[0] + text[-1] in _QUOTES and text[-1] not in text[1:-1]:
        return text[1:-1].strip()
    return text


def string(source: str, value: object) -> str:
    """A name or other word. TOML reads one that has only digits as an integer."""
    return _scalar(source, value, "a string", int)


def _scalar(source: str, value: object, allowed: str, *numbers: type) -> str:
    if not isinstance(value, str) and type(value) not in numbers:
        raise ConfigError(source, value, allowed)
    return trim(str(value))


def items(source: str, value: object) -> list[str]:
    """The items of a TOML array, or of text separated by commas, semicolons or white space."""
    if isinstance(value, list):
        return [item for each in value for item in items(source, each)]
    text = _scalar(source, value, "a list, separated by commas")
    if re.match(r"""\[\s*["']""", text) and text.endswith("]"):  # an array, not an IPv6 address
        text = text[1:-1]
    return [item for part in re.split(r"[,;\s]+", re.sub(r"\s*=\s*", "=", text)) if (item := trim(part))]


# -- choices --------------------------------------------------------------------------------------

_TRUE: Final = ("true", "yes", "on", "1", "y", "t", "enabled")
_FALSE: Final = ("false", "no", "off", "0", "n", "f", "disabled")
_LEVEL_ALIASES: Final = {"trace": "debug", "warn": "warning", "err": "error", "critical": "error", "fatal": "error"}


def boolean(source: str, value: object) -> bool:
    allowed = "true or false (also yes/no, on/off, 1/0)"
    word = _scalar(source, value, allowed, bool, int).lower()
    if word not in _TRUE + _FALSE:
        raise ConfigError(source, value, allowed)
    return word in _TRUE


def choice(source: str, value: object, choices: Iterable[str], aliases: Mapping[str, str] | None = None) -> str:
    """The one of `choices` that `value` names, whatever its case, hyphens and underscores."""
    names = {name: name for name in choices}
    allowed = "one of " + ", ".join(names)
    word = _folded(_scalar(source, value, allowed))
    for name, meaning in {**names, **(aliases or {})}.items():
        if _folded(name) == word:
            return meaning
    raise ConfigError(source, value, allowed)


def nearest(name: str, known: Sequence[str]) -> str:
    """What is allowed in place of the unknown `name`, for a `ConfigError`."""
    near = difflib.get_close_matches(name, known, n=1)
    return (f"{near[0]} (nearest), or one of " if near else "one of ") + ", ".join(known)


def _folded(word: str) -> str:
    return re.sub("[-_ ]", "", word.lower())


def log_level(source: str, value: object) -> str:
    return choice(source, value, LOG_LEVELS, _LEVEL_ALIASES)


# -- numbers --------------------------------------------------------------------------------------

_NUMBER: Final = r"(?:\d[\d_]{0,39}(?:\.\d{0,40})?|\.\d{1,40})(?:[eE][+-]?\d{1,2})?"
_TERM: Final = re.compile(rf"({_NUMBER})\s*([^\W\d_]+|%|)\s*")
_GROUPED: Final = re.compile(r"[1-9]\d{0,2}(?:(?:,\d{3}){2,}|(?:\.\d{3}){2,}|(?:[ '’\u00a0\u202f]\d{3})+)(?![\d.,])")
"""Thousands separators that cannot be a decimal point or a decimal comma."""

_BYTES: Final[Mapping[str, int]] = {
    **dict.fromkeys(("b", "byte", "bytes"), 1),
    **{
        prefix + suffix: 1024**power
        for power, prefix in enumerate("kmgt", 1)
        for suffix in ("", "b", "i", "ib")  # MB means MiB
    },
}
_SECONDS: Final[Mapping[str, Fraction | int]] = {
    name: seconds
    for names, seconds in (
        ("us µs μs usec microsecond microseconds", Fraction(1, 1_000_000)),
        ("ms msec millisecond milliseconds", Fraction(1, 1_000)),
        ("s sec secs second seconds", 1),
        ("m min mins minute minutes", 60),
        ("h hr hrs hour hours", 3_600),
        ("d day days", 86_400),
        ("w week weeks", 7 * 86_400),
        ("y year years", 365 * 86_400),
    )
    for name in names.split()
}


def integer(source: str, value: object, unit: str = "") -> int:
    """A count. `unit` may follow it, as ``%`` does in ``10%``."""
    allowed = f"an integer ({unit})" if unit else "an integer"
    return _whole(source, value, _quantity(source, value, {unit: 1}, unit, allowed), allowed)


def number(source: str, value: object) -> float:
    return float(_quantity(source, value, {"": 1}, "", "a number"))


def size(source: str, value: object, unit: str = "b") -> int:
    """Bytes, from ``4096``, ``64k``, ``10MB``, ``1Gi`` or ``1.5 GiB``. Units are powers of 1,024.

    A bare number is in `unit`.
    """
    allowed = "a size such as 4096, 64KiB, 16MiB or 1GiB"
    count = _quantity(source, value, _BYTES, unit, allowed) * _BYTES[unit]
    has_unit = isinstance(value, str) and trim(value)[-1].isalpha()
    # 0.1GiB is no whole number of bytes. Rounding up keeps a tiny limit from becoming 0, "none".
    return math.ceil(count) if has_unit else _whole(source, value, count, allowed)


def rate(source: str, value: object) -> int:
    """Bytes per second: a `size`, with or without ``/s``."""
    return size(source, re.sub(r"(?i)\s*/\s*s(ec)?$", "", trim(value)) if isinstance(value, str) else value)


def duration(source: str, value: object, unit: str = "s") -> float:
    """A time in `unit`, from ``5``, ``500ms`` or ``1h30m``. A bare number has that unit."""
    if trim(str(value)).lower() in ("inf", "infinity"):
        return math.inf
    return float(_duration(source, value, unit))


def whole_duration(source: str, value: object, unit: str = "s") -> int:
    """As `duration`, for a setting that cannot hold a fraction of its `unit`."""
    return _whole(source, value, _duration(source, value, unit), f"a whole number of {unit}")


def _duration(source: str, value: object, unit: str) -> Fraction:
    allowed = f"a duration such as 500ms, 5s, 2m or 1h30m, or a number of {unit}"
    if isinstance(value, str) and re.search(r"\d\s*M(?![A-Za-z])", value):
        raise ConfigError(source, value, f"{allowed}; M could mean minutes or months: write min or d")
    return _quantity(source, value, _SECONDS, unit, allowed, compound=True)


def _quantity(
    source: str, value: object, units: Mapping[str, Fraction | int], unit: str, allowed: str, *, compound: bool = False
) -> Fraction:
    """`value` in `unit`. `compound`: it may be a sum of terms, each with its own unit."""
    text = _scalar(source, value, allowed, int, float)
    sign = -1 if text.startswith("-") else 1
    text = text[1:] if text.startswith(("+", "-")) else text
    if grouped := _GROUPED.match(text):
        text = re.sub(r"\D", "", grouped[0]) + text[grouped.end() :]
    if re.search(r"\d,\d", text):
        raise ConfigError(
            source, value, f"{allowed}; the comma could separate thousands or decimals: write 1500 or 1.5"
        )
    terms = _TERM.findall(text)
    is_sum = len(terms) > 1 and compound and all(name for _, name in terms)
    if _TERM.sub("", text) or not (len(terms) == 1 or is_sum):
        raise ConfigError(source, value, allowed)
    total = Fraction()
    for digits, name in terms:
        if name and name.lower() not in units:
            raise ConfigError(source, value, f"{allowed}; {name!r} is not a unit of this setting")
        total += Fraction(digits.replace("_", "")) * units[name.lower() or unit]
    return sign * total / units[unit]


def _whole(source: str, value: object, amount: Fraction, allowed: str) -> int:
    if isinstance(value, str) and re.fullmatch(r"[1-9]\d{0,2}\.\d{3}", trim(value)):
        raise ConfigError(source, value, f"{allowed}; the dot could separate thousands or decimals: leave it out")
    if amount.denominator != 1:
        raise ConfigError(source, value, f"{allowed}, without a fraction")
    return int(amount)


# -- addresses ------------------------------------------------------------------------------------

_SCHEMES: Final = ("http", "https", "tcp", "grpc", "grpcs")
_TLS_SCHEMES: Final = ("https", "grpcs")


def address(source: str, value: object, default_host: str = "") -> str:
    """``host:port``, from that or from a URL. `default_host`: what ``:7000`` means, if anything.

    The host keeps its spelling, because nodes compare their `initial_members` as text.
    """
    text = _scalar(source, value, "a string host:port")
    scheme, separator, rest = text.partition("://")
    if "@" in text:
        raise ConfigError(source, "...@" + text.rpartition("@")[2], "host:port, without a user or password")
    if separator and scheme.lower() not in _SCHEMES:
        raise ConfigError(source, value, f"host:port, or an http:// or https:// URL; {scheme}:// is not supported")
    text = (rest if separator else text).removesuffix("/")
    host, colon, port = text.rpartition(":")
    if "/" in text:
        raise ConfigError(source, value, "host:port, without a path")
    if not text.startswith("[") and (_is_ipv6(host) or _is_ipv6(text)):
        raise ConfigError(source, value, "host:port; an IPv6 address needs brackets and a port, as in [::1]:7000")
    if not colon or not port or text.endswith("]"):
        raise ConfigError(source, value, f"host:port; the {'host' if text.isdigit() else 'port'} is missing")
    if not host or (host == "*" and default_host == ALL_INTERFACES):
        if not default_host:
            raise ConfigError(source, value, "host:port; the host is missing, and other nodes need it to connect")
        host = default_host
    try:
        check_address(source, f"{host}:{port}")
    except ConfigError as error:
        raise ConfigError(source, value, error.allowed) from None
    return f"{host}:{port}"


def _is_ipv6(text: str) -> bool:
    try:
        IPv6Address(text)
    except ValueError:
        return False
    return True


def endpoints(source: str, value: object) -> dict[str, bool]:
    """The addresses in a list of servers, each with whether its URL demands TLS."""
    found: dict[str, bool] = {}
    for item in items(source, value):
        server = address(source, item, LOOPBACK)
        found[server] = found.get(server, False) or item.partition("://")[0].lower() in _TLS_SCHEMES
    if not found:
        raise ConfigError(source, value, "host:port of at least one node, separated by commas")
    return found


def members(source: str, value: object) -> dict[str, str]:
    """Addresses by node, from a TOML table or from a list of ``node=host:port``."""
    if isinstance(value, Mapping):
        return {node: address(f"{source}.{node}", each) for node, each in value.items()}
    allowed = "node=host:port, one for each node, separated by commas"
    found: dict[str, str] = {}
    for item in items(source, value):
        name, equals, where = item.partition("=")
        node = trim(name)
        if not equals:
            raise ConfigError(source, value, f"{allowed}; {item!r} is not of that form")
        if node in found:
            raise ConfigError(source, value, f"{allowed}; {node} is listed twice")
        found[node] = address(f"{source}.{node}", where)
    return found


# -- paths ----------------------------------------------------------------------------------------


def path(source: str, value: object) -> str:
    """A path, trimmed, with a leading ``~`` or ``$HOME`` expanded.

    A path that exists exactly as written is kept: a node that has its data in a directory named
    ``~`` must not come back with an empty one.
    """
    text = _scalar(source, value, "a path")
    assert isinstance(value, str)
    if "\0" in text:
        raise ConfigError(source, value, "a path without a NUL character")
    try:
        os.fsencode(text)
    except UnicodeEncodeError as error:
        raise ConfigError(source, value, f"a path that {error.encoding} can encode; set PYTHONUTF8=1") from None
    meant = os.path.expanduser(re.sub(r"^\$(HOME|\{HOME\})(?=/|$)", "~", text))
    if os.path.lexists(value):
        if meant != value:
            logger.warning("%s: using %r, which exists under exactly that name, and not %r", source, value, meant)
        return value
    if meant.startswith("~"):
        raise ConfigError(source, value, "a path; that home directory is unknown (write ./~ for a name with a tilde)")
    if re.match(r"\$(\w+|\{\w+\})/", meant):
        raise ConfigError(source, value, "a path; variables other than $HOME are not expanded (write ./$ for a name)")
    return meant
