"""Loggers that resist log injection and flooding. All of replog's loggers are created here.

Names, addresses and errors come from clients, peers and applications. A newline in one could forge
a log line, an escape sequence could control a terminal, and a huge value could fill the disk. Every
argument is therefore truncated and escaped.

Anyone who can connect can also trigger log lines, so each message is rate-limited, and the number
of suppressed lines is reported.
"""

from __future__ import annotations

import logging
import time
import traceback
from collections.abc import Callable
from typing import Final

from replog.system.interrupts import reraise_if_interrupt
from replog.text.escaping import escape, readable

_CHARACTERS_MAX: Final = 1_000
"""Per argument."""
_TRACEBACK_CHARACTERS_MAX: Final = 64 * 1024
_SAFE: Final = (int, float, type(None))
LINES_MAX: Final = 100
"""Per message template and `WINDOW_SECONDS`."""
WINDOW_SECONDS: Final = 10.0


class LineQuota:
    """A fixed-window rate limiter for log lines, by message template."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._ends = 0.0
        self._lines: dict[str, int] = {}
        """Includes suppressed lines."""

    def take(self, kind: str) -> bool:
        """Whether one more line of this `kind` may be written now."""
        count = self._lines[kind] = self._lines.get(kind, 0) + 1
        return count <= LINES_MAX

    def suppressed(self) -> dict[str, int]:
        """Once per window: the number of suppressed lines by kind."""
        now = self._clock()
        if now < self._ends or not self._lines:
            return {}
        self._ends = now + WINDOW_SECONDS
        lines, self._lines = self._lines, {}
        return {kind: count - LINES_MAX for kind, count in lines.items() if count > LINES_MAX}


quota: Final = LineQuota()


def named_logger(name: str) -> logging.Logger:
    """Like `logging.getLogger`, for trusted message templates with untrusted arguments."""
    logger = logging.getLogger(name)  # noqa: TID251 - the one permitted call
    logger.addFilter(_sanitize)  # idempotent
    return logger


def report_suppressed() -> None:
    """Report suppressed lines. Call it periodically, since a flood may end at any time."""
    for message, count in quota.suppressed().items():
        logger.warning("%d more lines were suppressed, of the form %r", count, message)


def escaped(text: str, characters_max: int = _CHARACTERS_MAX) -> str:
    """`text` truncated and escaped to a single printable line."""
    if len(text) > characters_max:
        text = f"{text[:characters_max]}... ({len(text)} characters)"
    return escape(text)


class _Escaped:
    """An argument that is escaped when the record is formatted."""

    __slots__ = ("_value",)

    def __init__(self, value: object) -> None:
        self._value = value

    def __str__(self) -> str:
        return escaped(readable(self._value))

    def __repr__(self) -> str:
        return escaped(repr(self._value))


def _sanitize(record: logging.LogRecord) -> bool:
    """Escape the record's arguments, and return whether the rate limit lets it pass."""
    if record.levelno > logging.DEBUG:
        report_suppressed()
        if not quota.take(str(record.msg)):
            return False
    if isinstance(record.args, tuple):
        record.args = tuple([value if isinstance(value, _SAFE) else _Escaped(value) for value in record.args])
    if record.exc_info and record.exc_info[1] is not None and not record.exc_text:
        record.exc_text = _traceback(record.exc_info[1])
    return True


def _traceback(error: BaseException) -> str:
    """The traceback, indented so that an exception's message cannot forge a log line."""
    try:
        lines = "".join(traceback.format_exception(error))[-_TRACEBACK_CHARACTERS_MAX:].splitlines()
        return "\n".join([f"    {escaped(line)}" for line in lines])
    except BaseException as raised:  # noqa: BLE001 - an application's exception may fail in its own `__str__`
        reraise_if_interrupt(raised)
        return f"    {type(error).__name__}, which cannot be formatted"


logger = named_logger("replog")
