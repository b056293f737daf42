"""Shifts `time.time`, `datetime.now` and `date.today` in one thread, to expose their use.

Nodes in one process share their clocks, so `date.today()` would otherwise look deterministic. Only
tests and `replog check` use this. The replacements are in place only while some thread needs them.
"""

from __future__ import annotations

import ctypes
import gc
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import date, datetime, timedelta
from typing import Any, Final

DISTANT_SECONDS: Final = ((400 * 24 + 13) * 60 + 37) * 60 + 11
"""A shift that changes every part of a date and a time."""
_shifts: Final[list[tuple[int, Callable[[], int]]]] = []
_replaced: Final = ExitStack()
_lock: Final = threading.Lock()


@contextmanager
def shifted_clocks(seconds: Callable[[], int]) -> Iterator[None]:
    """Add `seconds()` to each reading in this thread."""
    own = threading.get_ident(), seconds
    with _lock:
        if not _shifts:
            _replace_clocks()
        _shifts.append(own)
    try:
        yield
    finally:
        with _lock:
            _shifts.remove(own)
            if not _shifts:
                _replaced.close()


def _shift() -> int:
    return sum(seconds() for thread, seconds in tuple(_shifts) if thread == threading.get_ident())


def _replace_clocks() -> None:
    read, read_ns, now, utcnow = time.time, time.time_ns, vars(datetime)["now"], vars(datetime)["utcnow"]
    _replace(time, "time", staticmethod(lambda: read() + _shift()))  # a class may keep it as an attribute
    _replace(time, "time_ns", staticmethod(lambda: read_ns() + _shift() * 10**9))
    _replace(date, "today", classmethod(lambda cls: cls.fromtimestamp(time.time())))
    _replace(datetime, "now", classmethod(lambda cls, tz=None: _later(now.__get__(None, cls)(tz))))
    _replace(datetime, "utcnow", classmethod(lambda cls: _later(utcnow.__get__(None, cls)())))


def _later(moment: datetime) -> datetime:
    return moment + timedelta(seconds=seconds) if (seconds := _shift()) else moment


def _replace(owner: Any, name: str, value: object) -> None:
    _replaced.callback(_set, owner, name, vars(owner)[name])
    _set(owner, name, value)


def _set(owner: Any, name: str, value: object) -> None:
    """`setattr`, which Python refuses for a class that is written in C."""
    if isinstance(owner, type):
        gc.get_referents(vars(owner))[0][name] = value
        ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyType_Modified", ctypes.pythonapi))(owner)
    else:
        setattr(owner, name, value)
