"""Tracks which step the state machine is running, for `replog.objects.moments`.

Most commands need no time and no random values, so nothing is noted per command. When one asks, its
index follows from the number of results that its batch has so far.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Sized

from replog.objects.hosted import Hosted
from replog.objects.moments import Draws, LoggedClock, Moment, NoClock
from replog.types import Index, Time


class Position:
    def __init__(self, target_of: Callable[[bytes], Hosted | None], on_draw: Callable[[Hosted, Moment], None]) -> None:
        """`target_of` returns the object that an encoded call is for.

        `on_draw` is told when a step of an object first asks for its values.
        """
        self.clock: LoggedClock | None = None
        self.is_converting = False
        """The arguments of an older caller are being completed. That must not use up the command's
        own values, or nodes with the old and the new signature would give it different ones.
        """
        self._target_of, self._on_draw = target_of, on_draw
        self._time: Time = 0
        self._batch: tuple[Index, Sequence[bytes], Sized] = 0, (), ()
        self._timer: tuple[str, Hosted] | None = None
        self._drawn: tuple[str, Draws] | None = None

    def begin_batch(self, first_index: Index, time: Time, payloads: Sequence[bytes], results: Sized) -> None:
        """The caller appends to `results` after each command."""
        self._time, self._batch, self._timer, self._drawn = time, (first_index, payloads, results), None, None

    def begin_timer(self, kind: str, time: Time, hosted: Hosted) -> None:
        self._time, self._timer, self._drawn = time, (kind, hosted), None

    @property
    def index(self) -> Index:
        """The log index of the running command."""
        return self._batch[0] + len(self._batch[2])

    def draws(self) -> Draws:
        """The `Source` of the running step."""
        if self.clock is None:
            raise NoClock
        first_index, payloads, results = self._batch
        if self._timer is not None:
            position = f"{self._timer[0]} {self._timer[1].name}"
        else:
            position = f"{'arguments' if self.is_converting else 'command'} {first_index + len(results)}"
        if self._drawn is None or self._drawn[0] != position:
            self._drawn = position, Draws(moment := self.clock.moment(self._time, position))
            hosted = self._timer[1] if self._timer is not None else self._target_of(payloads[len(results)])
            if hosted is not None:
                self._on_draw(hosted, moment)
        return self._drawn[1]
