"""Loggers whose lines nobody can forge, break or blow up from outside.

Names, addresses and errors come from clients, peers and applications. A newline in one of them
could begin a line that looks like ours, an escape sequence could rule a terminal, and one of 17 MB
could fill a disk. So whatever is put into a line is cut, and written as Python writes text that
cannot be printed. All of replog's loggers are made here.

And whoever reaches a node can have it write lines, by being refused. So there is a limit to how
many lines of a kind are written in a time. How many were left out is said.
"""

from __future__ import annotations

import logging
import time
import traceback
from collections.abc import Callable
from typing import Final

from replog.system.interrupts import pass_on_ctrl_c
from replog.text.escaping import escape, readable

_CHARACTERS_MAX: Final = 1_000
"""Of each value that is put into a line."""
_TRACEBACK_CHARACTERS_MAX: Final = 64 * 1024
_SAFE: Final = (int, float, type(None))
LINES_MAX: Final = 100
"""Of a kind, in `WINDOW_SECONDS`."""
WINDOW_SECONDS: Final = 10.0


class Quota:
    """Counts lines by their kind."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._ends = 0.0
        self._lines: dict[str, int] = {}
        """With those that were left out."""

    def take(self, kind: str) -> bool:
        """Whether one more line of this `kind` may be written now."""
        count = self._lines[kind] = self._lines.get(kind, 0) + 1
        return count <= LINES_MAX

    def left_out(self) -> dict[str, int]:
        """How many were left out, by kind. It is said once, when the time is over."""
        now = self._clock()
        if now < self._ends or not self._lines:
            return {}
        self._ends = now + WINDOW_SECONDS
        lines, self._lines = self._lines, {}
        return {kind: count - LINES_MAX for kind, count in lines.items() if count > LINES_MAX}


quota: Final = Quota()


def named_logger(name: str) -> logging.Logger:
    """As `logging.getLogger`, for messages of our own with values from anywhere."""
    logger = logging.getLogger(name)  # noqa: TID251 - here it is made safe
    logger.addFilter(_judge)  # adding it again does nothing
    return logger


def say_left_out() -> None:
    """Call this now and then, as a flood may end at any time."""
    for message, count in quota.left_out().items():
        logger.warning("%d more lines were left out, of the kind %r", count, message)


def escaped(text: str, characters_max: int = _CHARACTERS_MAX) -> str:
    """`text` as one line that can be printed, and no longer than that."""
    if len(text) > characters_max:
        text = f"{text[:characters_max]}... ({len(text)} characters)"
    return escape(text)


class _Escaped:
    """A value that is escaped when a line is made of it."""

    __slots__ = ("_value",)

    def __init__(self, value: object) -> None:
        self._value = value

    def __str__(self) -> str:
        return escaped(readable(self._value))

    def __repr__(self) -> str:
        return escaped(repr(self._value))


def _judge(record: logging.LogRecord) -> bool:
    """Make the record safe; says whether there is room for it."""
    if record.levelno > logging.DEBUG:
        say_left_out()
        if not quota.take(str(record.msg)):
            return False
    if isinstance(record.args, tuple):
        record.args = tuple([value if isinstance(value, _SAFE) else _Escaped(value) for value in record.args])
    if record.exc_info and record.exc_info[1] is not None and not record.exc_text:
        record.exc_text = _traceback(record.exc_info[1])
    return True


def _traceback(error: BaseException) -> str:
    """Indented, so that no line of an error's text looks like one of ours."""
    try:
        lines = "".join(traceback.format_exception(error))[-_TRACEBACK_CHARACTERS_MAX:].splitlines()
        return "\n".join([f"    {escaped(line)}" for line in lines])
    except BaseException as raised:  # noqa: BLE001 - an application's exception may fail in its own `__str__`
        pass_on_ctrl_c(raised)
        return f"    {type(error).__name__}, which has no text"


logger = named_logger("replog")
