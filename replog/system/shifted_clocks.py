"""Shifts the wall clock of `time` and `datetime` in one thread, to expose its use.

Nodes that run at the same time would mostly agree on `date.today()`, although a later replay does
not. The replacements are in place only while some thread needs them.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import date, datetime, timedelta
from typing import Any, Final, NamedTuple

from replog.system.replacements import Replacements

DISTANT_SECONDS: Final = ((400 * 24 + 13) * 60 + 37) * 60 + 11
"""A shift that changes every part of a date and a time."""
_shifts: Final[list[tuple[int, Callable[[], int]]]] = []
_aliases: Final[dict[tuple[int, str], Replacements]] = {}


class Alias(NamedTuple):
    """A global variable that holds a function of a module, as after `from time import time`."""

    namespace: dict[str, Any]
    name: str
    module: str
    function: str


@contextmanager
def shifted_clocks(seconds: Callable[[], int]) -> Iterator[None]:
    """Add `seconds()` to each reading in this thread."""
    with _replacements.in_place():
        _shifts.append(own := (threading.get_ident(), seconds))
        try:
            yield
        finally:
            _shifts.remove(own)


@contextmanager
def following_modules(aliases: Iterable[Alias]) -> Iterator[None]:
    """Let each of `aliases` call whatever its module has now."""
    with ExitStack() as stack:
        for namespace, name, module, function in aliases:

            def call(*arguments: Any, module: str = module, function: str = function) -> Any:
                return getattr(sys.modules[module], function)(*arguments)

            stand_in = Replacements([(namespace, name, call)].copy)
            stack.enter_context(_aliases.setdefault((id(namespace), name), stand_in).in_place())
        yield


def _shift() -> int:
    return sum(seconds() for thread, seconds in tuple(_shifts) if thread == threading.get_ident())


def _stand_ins() -> Iterator[tuple[Any, str, object]]:
    read, read_ns, now, utcnow = time.time, time.time_ns, vars(datetime)["now"], vars(datetime)["utcnow"]
    yield time, "time", staticmethod(lambda: read() + _shift())  # a class may keep it as an attribute
    yield time, "time_ns", staticmethod(lambda: read_ns() + _shift() * 10**9)
    for name in ("gmtime", "localtime", "ctime"):
        yield time, name, staticmethod(_with_default(getattr(time, name)))
    strftime = time.strftime
    yield time, "strftime", staticmethod(lambda form, *moment: strftime(form, *(moment or [time.localtime()])))
    yield date, "today", classmethod(lambda cls: cls.fromtimestamp(time.time()))
    yield datetime, "now", classmethod(lambda cls, tz=None: _later(now.__get__(None, cls)(tz)))
    yield datetime, "utcnow", classmethod(lambda cls: _later(utcnow.__get__(None, cls)()))


def _with_default(convert: Callable[[float], Any]) -> Callable[..., Any]:
    return lambda seconds=None: convert(time.time() if seconds is None else seconds)


def _later(moment: datetime) -> datetime:
    return moment + timedelta(seconds=seconds) if (seconds := _shift()) else moment


_replacements: Final = Replacements(_stand_ins)
