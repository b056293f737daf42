"""The faults that TCP would hide: messages are dropped, duplicated, reordered and replayed."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from replog.replica.messages import Message
from replog.testing.simulator.clock import MILLISECOND, VirtualClock
from replog.testing.simulator.coverage import Coverage
from replog.testing.simulator.profiles import FaultProfile
from replog.types import NodeId

_REMEMBERED_MAX: Final = 16
"""How many old messages of each link are kept for replay."""


class MessageFaults:
    """A filter in front of the transports. It gives delayed messages and copies to `send_late`."""

    def __init__(
        self, clock: VirtualClock, random: Random, coverage: Coverage, send_late: Callable[[Message], None]
    ) -> None:
        self._clock, self._random, self._coverage, self._send_late = clock, random, coverage, send_late
        self.rates = FaultProfile()
        self.isolated: set[NodeId] = set()
        self._remembered: dict[tuple[NodeId, NodeId], list[Message]] = {}

    def passes(self, message: Message) -> bool:
        """Whether to send `message` now."""
        rates, random = self.rates, self._random.random
        self._coverage.add("messages sent")
        if random() < rates.drop or message.source in self.isolated or message.target in self.isolated:
            self._coverage.add("messages dropped")
            return False
        if random() < rates.duplicate:
            self._later("messages duplicated", message, 20)
        if rates.replay:
            self._replay(message)
        if random() < rates.reorder:
            self._later("messages reordered", message, 30)
            return False
        return True

    def _replay(self, message: Message) -> None:
        old = self._remembered.setdefault((message.source, message.target), [])
        if old and self._random.random() < self.rates.replay:
            self._later("messages replayed", self._random.choice(old), 200)
        if len(old) < _REMEMBERED_MAX:
            old.append(message)
        elif self._random.random() < 0.1:
            old[self._random.randrange(_REMEMBERED_MAX)] = message

    def _later(self, kind: str, message: Message, delay_ms_max: int) -> None:
        self._coverage.add(kind)
        self._clock.after(self._random.randrange(delay_ms_max * MILLISECOND), self._send_late, message)
