"""`now`, `random` and `uuid4`, which give a command the same values on every node.

The values follow from the leader's last record in the log (`replog.replica.log.clock_records`), and
from the position of the step that asks: a command's index, or an object's name and the time for
`advance` and migrations. No generator has a state that outlives a step, so a command that fails, or
draws more values in a later version, does not affect any other.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from hashlib import blake2b
from random import Random, SystemRandom
from typing import Final, NamedTuple
from uuid import UUID

import msgspec

from replog.objects.constructors import note_local_value
from replog.system.wall_clock import unix_ms
from replog.types import Time

NEEDS_CLOCK: Final = (
    "replog.now, replog.random and replog.uuid4 need cluster version 10, which is in force once all members have"
    " been running together on replog 0.12 or later"
)
REPLACEMENTS: Final = "Use replog.now(), replog.uuid4() and replog.random() in place of datetime, time, uuid and random"
ADVICE: Final = (
    f"{REPLACEMENTS}. Pass what comes from outside the object as an argument, and sort what comes out of a set"
)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_HELD_MS_MAX: Final = 5_000
"""Time stands still after a smaller step back. A larger one corrects a clock that was wrong."""


def now() -> datetime:
    """The current time in UTC, to the millisecond. Use it in place of `datetime.now`.

    In a command it is the time at which the leader logged the call, on every node and in every
    replay. The same holds for `advance`, migrations and the field defaults that they evaluate.
    Anywhere else, as in `__init__`, a query or a unit test, it reads the local clock.
    """
    source = current.source
    if source is None:
        note_local_value()
    return _EPOCH + timedelta(milliseconds=unix_ms() if source is None else source().moment.unix_ms)


def random() -> Random:
    """A random generator, for use in place of the module `random`: `replog.random().choice(items)`.

    In a command it gives the same values on every node and in every replay; see `now`. Anyone who
    can read the log can compute them. Anywhere else it uses the operating system's randomness.
    """
    return _GENERATOR


def uuid4() -> UUID:
    """A random UUID, for use in place of `uuid.uuid4`. It is drawn from `random`."""
    return UUID(bytes=_GENERATOR.randbytes(16), version=4)


class NoClock(Exception):
    """The log has no record of the clock yet. The caller gets `UpgradePending`."""

    def __init__(self) -> None:
        super().__init__(NEEDS_CLOCK)


class Moment(NamedTuple):
    """All that determines the values of one step."""

    unix_ms: int
    seed: bytes

    @classmethod
    def local(cls) -> Moment:
        return cls(unix_ms(), os.urandom(16))


class LoggedClock(msgspec.Struct, frozen=True, array_like=True):
    """What the leaders' records have established. It is part of the snapshot."""

    offset_ms: int
    seed: bytes
    floor_ms: int = 0

    def unix_ms(self, time: Time) -> int:
        return max(time + self.offset_ms, self.floor_ms)

    def moment(self, time: Time, position: str) -> Moment:
        return Moment(self.unix_ms(time), self.seed + f"{time} {position}".encode())

    def followed_by(self, offset_ms: int, seed: bytes, time: Time) -> LoggedClock:
        """The next leader's clock may be a little behind, which must not reorder timestamps."""
        reached_ms = self.unix_ms(time)
        return LoggedClock(offset_ms, seed, reached_ms if reached_ms - (time + offset_ms) <= _HELD_MS_MAX else 0)


class Draws:
    """The random bytes of one run of a step."""

    def __init__(self, moment: Moment) -> None:
        self.moment = moment
        self.count = 0

    def take(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            self.count += 1
            data += blake2b(self.count.to_bytes(8) + self.moment.seed).digest()
        return data[:size]


Source = Callable[[], Draws]
"""Returns the draws of the step that is running, or raises `NoClock`."""


class _Current(threading.local):
    source: Source | None = None
    """None unless this thread runs a step."""


current: Final = _Current()


def source_of(moment: Moment | None) -> Source:
    """For one run of the step that had `moment`."""
    draws = Draws(moment) if moment is not None else None

    def source() -> Draws:
        if draws is None:
            raise NoClock
        return draws

    return source


@contextmanager
def at(moment: Moment | None) -> Iterator[None]:
    outer, current.source = current.source, source_of(moment)
    try:
        yield
    finally:
        current.source = outer


class _Generator(SystemRandom):
    """Like its base class, it has no state of its own."""

    def randbytes(self, n: int) -> bytes:
        source = current.source
        if source is None:
            note_local_value()
            return os.urandom(n)
        return source().take(n)

    def getrandbits(self, k: int) -> int:
        if k < 0:
            raise ValueError(f"the number of bits: found {k}, allowed: at least 0")
        return int.from_bytes(self.randbytes((k + 7) // 8)) >> (-k % 8)

    def random(self) -> float:
        return self.getrandbits(53) / (1 << 53)

    def gauss(self, mu: float = 0.0, sigma: float = 1.0) -> float:
        """The inherited method would keep a value for the next command."""
        return self.normalvariate(mu, sigma)


_GENERATOR: Final = _Generator()
