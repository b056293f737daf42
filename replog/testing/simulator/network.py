"""A network that drops, delays, repeats, reorders and cuts off messages.

Each direction between two nodes has its own faults. Messages are handed over as values, because
their encoding has its own tests. Without faults messages keep their order, as the transport
promises.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from msgspec.structs import replace

from replog.codec import decode_membership
from replog.config import ClusterConfig
from replog.errors import MalformedMessage
from replog.raft.messages import AppendEntries
from replog.replica.messages import Message
from replog.storage.entry_frames import EntryFrameCodec
from replog.testing.properties.ledger import PropertyBroken
from replog.testing.simulator.clock import MILLISECOND, VirtualClock
from replog.transport.limits import WireLimits
from replog.transport.messages import Gateway, encode_one
from replog.types import EntryKind, NodeId

_DELAY_US_MIN: Final = 100
_REORDER_US_MAX: Final = 30 * MILLISECOND
_REMEMBERED_MAX: Final = 16
"""So many old messages of each direction are kept for a replay."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkFaults:
    """How strong the faults of messages are. Probabilities are for each message."""

    delay_us_max: int = 600
    drop: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    """The message gets up to 30 ms of extra delay, so that later ones overtake it."""
    replay: float = 0.0
    """With the message, an old one is delivered again."""


class VirtualNetwork:
    """All connections between the nodes.

    `deliver` is called with each message that arrives, `lost` with the direction of each message
    that a cut swallowed.
    """

    def __init__(
        self,
        clock: VirtualClock,
        random: Random,
        deliver: Callable[[Message], None],
        lost: Callable[[NodeId, NodeId], None],
    ) -> None:
        self._clock, self._random, self._deliver, self._lost = clock, random, deliver, lost
        self.faults = LinkFaults()
        self.cuts: set[tuple[NodeId, NodeId]] = set()
        """Directions in which nothing gets through.

        Messages that are on their way are lost, too.
        """
        self.sent = self.dropped = self.cut_off = self.duplicated = self.reordered = self.replayed = 0
        self._arrival_us: dict[tuple[NodeId, NodeId], int] = {}
        self._remembered: dict[tuple[NodeId, NodeId], list[Message]] = {}

    def send(self, messages: Sequence[Message]) -> None:
        """Take messages in order. Each arrives later: once, never, or several times."""
        faults, random, clock = self.faults, self._random.random, self._clock
        span = faults.delay_us_max - _DELAY_US_MIN
        faulty = faults.drop or faults.duplicate or faults.reorder or faults.replay
        for message in messages:
            self.sent += 1
            link = (message.source, message.target)
            if link in self.cuts:
                self.cut_off += 1
                self._lost(*link)
                continue
            time_us = clock.now_us + _DELAY_US_MIN + int(random() * span)
            if faulty:
                if random() < faults.drop:
                    self.dropped += 1
                    continue
                if random() < faults.duplicate:
                    self.duplicated += 1
                    clock.at(time_us + int(random() * 20 * MILLISECOND), self._arrive, message)
                if faults.replay:
                    self._replay(link, message)
                if random() < faults.reorder:
                    self.reordered += 1
                    clock.at(time_us + int(random() * _REORDER_US_MAX), self._arrive, message)
                    continue
            before_us = self._arrival_us.get(link, 0)
            if time_us <= before_us:
                time_us = before_us + 1
            self._arrival_us[link] = time_us
            clock.at(time_us, self._arrive, message)

    def _replay(self, link: tuple[NodeId, NodeId], message: Message) -> None:
        old = self._remembered.setdefault(link, [])
        if old and self._random.random() < self.faults.replay:
            self.replayed += 1
            again = old[int(self._random.random() * len(old))]
            self._clock.after(int(self._random.random() * 200 * MILLISECOND), self._arrive, again)
        if len(old) < _REMEMBERED_MAX:
            old.append(message)
        elif self._random.random() < 0.1:
            old[int(self._random.random() * _REMEMBERED_MAX)] = message

    def _arrive(self, message: Message) -> None:
        if self.cuts and (message.source, message.target) in self.cuts:
            self.cut_off += 1
            self._lost(message.source, message.target)
            return
        self._deliver(message)

    # --- Cuts

    def heal(self) -> None:
        """End all cuts and faults."""
        self.cuts.clear()
        self.faults = LinkFaults()
        self._remembered.clear()

    def part(self, groups: Sequence[Iterable[NodeId]], *, one_way: bool = False) -> None:
        """Cut all connections between different groups.

        With `one_way`, only those from an earlier group to a later one. A node in no group, or in
        several, still reaches everybody: it is a bridge.
        """
        sides = [frozenset(group) for group in groups]
        for first, side in enumerate(sides):
            for second, other in enumerate(sides):
                if first == second or (one_way and first > second):
                    continue
                self.cuts.update(
                    (a, b)
                    for a in sorted(side)
                    for b in sorted(other)
                    if a != b and not any(a in both and b in both for both in sides)
                )


_MEMBERSHIP = int(EntryKind.MEMBERSHIP)


def received_by_value(message: Message) -> Message:
    """The message as the transport would pass it on, without the way through bytes."""
    if type(message) is not AppendEntries or message.entries is None or _MEMBERSHIP not in message.frames.kinds:
        return message
    frames = message.frames
    memberships = tuple(
        (frames.first_index + position, decode_membership(frames.payloads[position]))
        for position, kind in enumerate(frames.kinds)
        if kind == _MEMBERSHIP
    )
    return replace(message, entries=replace(message.entries, memberships=memberships))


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
