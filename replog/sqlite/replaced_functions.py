"""Replaces the SQL functions that read the clock, draw random numbers or describe the machine.

In a command they answer from the time and the seed that the command has set, or refuse the
statement. Unlike a check of the text, this also covers calls in defaults, triggers and views, and
arguments such as 'now' that are bound at run time.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from copy import copy
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final, NoReturn, Protocol

from replog.sqlite.authorizer import Authorizer
from replog.sqlite.budget import BYTES_PER_STEP, Budget
from replog.sqlite.dates import replace_date_function
from replog.sqlite.failures import RefusedSQL
from replog.sqlite.functions import (
    CLOCK_KEYWORDS,
    DATE_FUNCTIONS,
    OF_CONNECTION,
    USE_ENTRY_TIME,
    USE_SET_CLOCK,
    VOLATILE,
    RandomStream,
    at_time,
    reads_clock,
)
from replog.sqlite.rules import Rules
from replog.sqlite.screening import Mode
from replog.system import sqlite_connection
from replog.types import Entry

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_BLOB_BYTES_MAX: Final = 10**9
Randomness = RandomStream | Entry | bytes | None
"""A stream, or until its first use the seed of one. None if the call has no seed."""


class Host(Protocol):
    """What the functions read of the `Engine`, and how they charge their work to it."""

    @property
    def mode(self) -> Mode: ...

    @property
    def rules(self) -> Rules: ...

    @property
    def budget(self) -> Budget: ...

    @property
    def memory_bytes(self) -> float: ...

    def on_tick(self, steps: int) -> bool: ...


class ReplacedFunctions:
    """The functions of one connection, with the time and the seed of its current call."""

    def __init__(self, connection: sqlite3.Connection, host: Host, authorizer: Authorizer) -> None:
        self._connection, self._host, self._authorizer = connection, host, authorizer
        self._now: datetime | None = None
        self._clock_values: dict[str, str] = {}
        """`CURRENT_TIMESTAMP` and the like at `_now`, since SQLite asks again for each row."""
        self._random: Randomness = None
        self._is_interrupted = False
        self._stored: frozenset[str] = frozenset()
        """The date functions whose results the current statement stores or checks."""
        self._plain = sqlite_connection.connect(":memory:", check_same_thread=False)
        """This connection still has the built-in functions."""
        for name in (*VOLATILE, *OF_CONNECTION):
            replacement = self._clock_keyword if name in CLOCK_KEYWORDS else self._volatile
            connection.create_function(name, -1, partial(replacement, name))
        for name in DATE_FUNCTIONS:
            replace_date_function(connection, name, self._plain, self._date)

    def close(self) -> None:
        self._plain.close()

    def set_clock(self, unix_seconds: float) -> None:
        self._now = _EPOCH + timedelta(0, unix_seconds)
        self._clock_values.clear()

    def deny_clock_to(self, functions: frozenset[str]) -> None:
        self._stored = functions

    def set_randomness(self, randomness: Randomness) -> None:
        self._random = randomness

    def copy_randomness(self) -> Randomness:
        """Return a value with which `set_randomness` makes the same numbers come again."""
        return copy(self._random) if isinstance(self._random, RandomStream) else self._random

    def forget_clock_and_seed(self) -> None:
        self._now, self._random, self._stored = None, None, frozenset()

    def take_interruption(self) -> bool:
        """Return, once, whether `charge` has ended a function.

        `sqlite3` reports that like any other exception of a function, and not as an interrupt.
        """
        was_interrupted, self._is_interrupted = self._is_interrupted, False
        return was_interrupted

    # -- the replacements --

    def _clock_keyword(self, name: str, *arguments: object) -> Any:
        if self._now is None or arguments:
            return self._volatile(name, *arguments)
        return self._clock_values.get(name) or self._clock_values.setdefault(name, self._volatile(name))

    def _volatile(self, name: str, *arguments: object) -> Any:
        if name in OF_CONNECTION:
            self.refuse(f"{name}(): it changes at a restart; use RETURNING or rowcount")
        is_available = self._host.mode == "query" or self._host.rules.has_clock_and_seed
        if is_available and name in CLOCK_KEYWORDS and not arguments:
            return self._date_at_clock(CLOCK_KEYWORDS[name])
        if is_available and self._random is not None and (name, len(arguments)) in (("random", 0), ("randomblob", 1)):
            stream = self._random_stream()
            return stream.blob(self._blob_size(arguments)) if arguments else stream.integer()
        if self._host.mode != "query":
            self.refuse(f"{name}, which is not deterministic: {VOLATILE[name]}")
        return self.built_in(name, arguments)

    def _blob_size(self, arguments: Sequence[object]) -> int:
        size: int = self._plain.execute("SELECT max(1, ifnull(CAST(? AS INTEGER), 1))", arguments).fetchone()[0]
        self.reserve(size)
        return size

    def _date(self, name: str, *given: object) -> Any:
        if name in self._stored and self._host.mode == "command" and reads_clock(name, given):
            self.refuse(
                f"non-deterministic use of {name}() in an index, a CHECK constraint or a generated column, as SQLite"
                " does: its value would go stale; replace that definition, or the text 'now' in the row"
            )
        return self._date_at_clock(name, *given)

    def _date_at_clock(self, name: str, *given: object) -> Any:
        arguments = at_time(self._now, name, given) if self._now else given
        if self._host.mode != "query" and reads_clock(name, arguments):
            remedy = USE_SET_CLOCK if self._host.rules.has_clock_and_seed else USE_ENTRY_TIME
            self.refuse(f"{name}() of the local clock or time zone, which is not deterministic: {remedy}")
        return self.built_in(name, arguments)

    def built_in(self, name: str, arguments: Sequence[object]) -> Any:
        """Call SQLite's original function of that name."""
        return self._plain.execute(f'SELECT "{name}"({",".join("?" * len(arguments))})', arguments).fetchone()[0]

    # -- what the library's functions call (`replog.sqlite.library.caller.Caller`) --

    def random_bytes(self, size: int) -> bytes:
        if self._random is None:
            return bytes(self._volatile("randomblob", size))
        self._host.budget.steps += size // BYTES_PER_STEP
        return self._random_stream().blob(size)

    def _random_stream(self) -> RandomStream:
        assert self._random is not None
        if not isinstance(self._random, RandomStream):
            self._random = RandomStream(self._random)
        return self._random

    def current_time(self) -> datetime:
        return datetime.fromisoformat(self._date_at_clock("strftime", "%Y-%m-%d %H:%M:%f"))

    def charge(self, steps: int) -> None:
        if self._host.on_tick(steps):
            self._is_interrupted = True
            raise InterruptedError

    def reserve(self, size: int) -> None:
        self._host.budget.steps += min(size, _BLOB_BYTES_MAX) // BYTES_PER_STEP
        is_too_long = self._host.mode == "query" and size > self._connection.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)
        if size > _BLOB_BYTES_MAX or is_too_long or self._host.budget.must_stop:
            raise OverflowError  # SQLite reports "string or blob too big"
        if 2 * size > self._host.memory_bytes:  # SQLite copies it
            raise MemoryError

    def refuse(self, reason: str) -> NoReturn:
        self._authorizer.record_refusal(reason)  # sqlite3 replaces the exception by one without a message
        raise RefusedSQL(reason)
