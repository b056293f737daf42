"""Carries whole messages over the links of the `VirtualNetwork`.

It injects the faults that TCP would hide: messages are dropped, duplicated, reordered and replayed.
Without faults they keep their order, as the transport promises.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from msgspec.structs import replace

from replog.config import ClusterConfig
from replog.errors import MalformedMessage
from replog.raft.messages import AppendEntries
from replog.replica.messages import Message
from replog.storage.entry_frames import EntryFrameCodec
from replog.testing.properties.ledger import PropertyBroken, memberships_in
from replog.testing.simulator.clock import MILLISECOND, VirtualClock
from replog.testing.simulator.profiles import FaultProfile
from replog.transport.limits import WireLimits
from replog.transport.messages import Gateway, encode_one
from replog.types import NodeId

_DELAY_US_MIN: Final = 100
_REORDER_US_MAX: Final = 30 * MILLISECOND
_REMEMBERED_MAX: Final = 16
"""How many old messages of each link are kept for replay."""


class MessageLayer:
    """Calls `deliver` with each arrival, and `lost` with the link of a message that is cut off."""

    def __init__(
        self,
        clock: VirtualClock,
        random: Random,
        deliver: Callable[[Message], None],
        lost: Callable[[NodeId, NodeId], None],
    ) -> None:
        self._clock, self._random, self._deliver, self._lost = clock, random, deliver, lost
        self._link = clock.loop.network.link
        self.rates = FaultProfile()
        self.counts = dict.fromkeys(("sent", "dropped", "duplicated", "reordered", "replayed"), 0)
        self._arrival_us: dict[tuple[NodeId, NodeId], int] = {}
        self._remembered: dict[tuple[NodeId, NodeId], list[Message]] = {}

    def send(self, messages: Sequence[Message]) -> None:
        """Take messages in order. Each arrives later: once, never, or several times."""
        rates, random, clock = self.rates, self._random.random, self._clock
        span = rates.delay_us_max - _DELAY_US_MIN
        faulty = rates.drop or rates.duplicate or rates.reorder or rates.replay
        for message in messages:
            self.counts["sent"] += 1
            link = (message.source, message.target)
            if self._is_cut_off(message):
                continue
            time_us = clock.now_us + _DELAY_US_MIN + int(random() * span)
            if faulty:
                if random() < rates.drop:
                    self.counts["dropped"] += 1
                    continue
                if random() < rates.duplicate:
                    self.counts["duplicated"] += 1
                    clock.at(time_us + int(random() * 20 * MILLISECOND), self._arrive, message)
                if rates.replay:
                    self._replay(link, message)
                if random() < rates.reorder:
                    self.counts["reordered"] += 1
                    clock.at(time_us + int(random() * _REORDER_US_MAX), self._arrive, message)
                    continue
            time_us = self._arrival_us[link] = max(time_us, self._arrival_us.get(link, 0) + 1)
            clock.at(time_us, self._arrive, message)

    def _replay(self, link: tuple[NodeId, NodeId], message: Message) -> None:
        old = self._remembered.setdefault(link, [])
        if old and self._random.random() < self.rates.replay:
            self.counts["replayed"] += 1
            again = old[int(self._random.random() * len(old))]
            self._clock.after(int(self._random.random() * 200 * MILLISECOND), self._arrive, again)
        if len(old) < _REMEMBERED_MAX:
            old.append(message)
        elif self._random.random() < 0.1:
            old[int(self._random.random() * _REMEMBERED_MAX)] = message

    def _arrive(self, message: Message) -> None:
        if not self._is_cut_off(message):  # a cut also loses the messages in flight
            self._deliver(message)

    def _is_cut_off(self, message: Message) -> bool:
        if is_cut := self._link(message.source, message.target).cut:
            self.counts["dropped"] += 1
            self._lost(message.source, message.target)
        return is_cut


def received_by_value(message: Message) -> Message:
    """The message as the transport would pass it on, without encoding it."""
    if type(message) is not AppendEntries or message.entries is None:
        return message
    memberships = tuple(memberships_in(message.frames))
    return replace(message, entries=replace(message.entries, memberships=memberships)) if memberships else message


class Wire:
    """Encodes and validates messages as the transport does.

    Only some runs use it, because it is slow. Rejecting a correct node's message is a bug.
    """

    def __init__(self, cluster: ClusterConfig) -> None:
        self._limits = WireLimits.of(cluster)
        self._codec = EntryFrameCodec.of(cluster)

    def received(self, message: Message) -> Message:
        """The message as the other side decodes it."""
        gateway = Gateway(message.source, message.target, self._limits, self._codec.decode)
        try:
            (decoded,) = gateway.decode(b"".join(encode_one(message)))
        except MalformedMessage as error:
            raise PropertyBroken(
                "gateway", f"a message of {message.source} is refused by {message.target}: {error}"
            ) from error
        return decoded
