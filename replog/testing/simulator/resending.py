"""Clients that retry a command until its outcome is known.

They number their commands with the code of `ReplogClient` (`replog.client.sessions`), or continue
with the numbers that a node assigned, as `Node.propose` does. Requests are lost with their node, or
arrive late, twice, at a different node, or long after the client has its response.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Final

from replog.client.sessions import NumberedBatch, Sessions
from replog.errors import OutcomeUnknown, ReplogError, SessionExpired
from replog.replica.sessions.table import SESSION_MS_MAX, Limits
from replog.rpc import client_pb2 as pb
from replog.testing.simulator.world.clock import MILLISECOND, SECOND
from replog.testing.simulator.world.world import World
from replog.types import NodeId, Numbers, Time

PATIENCE_US: Final = 6 * SECOND
"""A client tries for so long."""
_ATTEMPT_US_MAX: Final = 900 * MILLISECOND
"""It turns to another node when one does not answer."""


def draw_limits(random: Random) -> Limits:
    """Limits that are reached in a run of some seconds, most of the time."""
    return Limits(
        idle_ms=random.choice((300, 1_500, SESSION_MS_MAX)),
        idle_ms_min=random.choice((50, 500)),
        sessions=random.choice((3, 20, 100_000)),
        results=random.choice((2, 65_536, 65_536)),
        all_results=random.choice((6, 262_144, 262_144)),
        gaps=random.choice((1, 1_024, 1_024)),
        untold_results=random.choice((1, 10, 8_192)),
    )


class Numbered:
    """The numbers of one command, and what its client knows."""

    def __init__(self, sessions: Sessions, given: Numbers | None = None) -> None:
        self._batch = NumberedBatch(sessions, given)
        self._sessions = sessions
        self.maybe_appended = given is not None
        """An attempt has an unknown outcome."""
        self.attempts = 0

    def numbers(self, command: bytes, heard: int) -> Numbers:
        """For the next attempt. `heard`: the cluster's time, as the node names it."""
        self._batch.welcomed(heard)
        propose = pb.Propose(commands=[command])
        self._batch.fill(propose)
        self.attempts += 1
        return Numbers(propose.session, propose.first_number, propose.opens, propose.settled, propose.drawn)

    def may_try_again(self, error: ReplogError) -> bool:
        """Whether another attempt may bring the answer."""
        if isinstance(error, SessionExpired):
            self._sessions.cluster_time = error.time
            return not self.maybe_appended and self._batch.renew()
        if isinstance(error, OutcomeUnknown):
            self.maybe_appended = True
        return True

    def answered(self) -> None:
        self._batch.answered(1)

    def settle(self) -> None:
        """No caller is waiting for the command any more."""
        self._batch.settle()


class Resending:
    """Which clients retry, and how. In some runs none does."""

    def __init__(self, world: World, random: Random, limits: Limits) -> None:
        self._random = random
        self._share = random.choice((0.0, 0.5, 1.0))
        self._duplicates = random.choice((0.0, 0.05, 0.3))
        self._late_us_max = random.choice((5 * MILLISECOND, 500 * MILLISECOND, 4 * SECOND))
        self._sessions_max = random.choice((1, 2, 100))
        """Clients share them, so that commands of a session overtake each other."""
        self._sessions: dict[int, Sessions] = {}
        self.has_room = min(limits.results, limits.all_results, limits.gaps) > 100
        """Whether every result is kept until its client has it."""
        # The client's limits are seconds that fit a session of `SESSION_MS_MAX`.
        self._seconds = lambda: world.clock.now_us / SECOND * SESSION_MS_MAX / limits.idle_ms

    def begin(self, client: int) -> Numbered | None:
        """Numbers for a new command. None: this one is sent once."""
        if self._random.random() >= self._share:
            return None
        return Numbered(self._of(client))

    def _of(self, client: int) -> Sessions:
        name = client % self._sessions_max
        sessions = self._sessions.get(name)
        if sessions is None:
            sessions = self._sessions[name] = Sessions(self._seconds, lambda: self._random.getrandbits(63))
        return sessions

    def take_over(self, client: int, numbers: Numbers) -> Numbered | None:
        """Continue with the numbers that a node assigned before it lost its leadership."""
        if not self._share:
            return None
        return Numbered(self._of(client), numbers)

    def heard(self, cluster_time: Time) -> Time:
        """What the client knows of the cluster's time: it may have connected long ago."""
        return cluster_time if self._random.random() < 0.5 else 0

    def choose(self, nodes: Sequence[NodeId]) -> NodeId:
        return nodes[int(self._random.random() * len(nodes))]

    def delay_us(self) -> int:
        """On the way to the node."""
        return 100 + int(self._random.random() * 800)

    def wait_us(self) -> int:
        """Until the next attempt."""
        return int(self._random.random() * 40 * MILLISECOND)

    def attempt_us(self) -> int:
        """How long to wait for an answer."""
        return int((0.1 + 0.9 * self._random.random()) * _ATTEMPT_US_MAX)

    def duplicate_us(self) -> int | None:
        """When the same request arrives once more; None: it does not."""
        if self._random.random() >= self._duplicates:
            return None
        return int(self._random.random() * self._late_us_max)
