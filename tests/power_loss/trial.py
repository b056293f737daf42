"""The moments at which the power is cut, and what must hold when it returns."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from random import Random

from tests.power_loss.disk import Survivors
from tests.power_loss.rack import PATIENCE_SECONDS, Rack
from tests.power_loss.traffic import Traffic

SNAPSHOT_ENTRIES, TRAILING_ENTRIES = 60, 10
_SLOW_SYNC_SECONDS = 0.25
"""A response that does not wait for its sync then precedes it even on a busy machine."""


@dataclass(frozen=True, slots=True)
class Trial:
    """A cluster under traffic. A cut returns the node that is to stay down at first, if any."""

    rack: Rack
    traffic: Traffic
    random: Random

    async def await_writes(self, count: int) -> None:
        goal = self.traffic.count_acknowledged() + count
        await self.rack.until(
            lambda: self.traffic.count_acknowledged() >= goal, f"{count} more writes are acknowledged"
        )

    async def _roles(self) -> tuple[str, list[str]]:
        """Return the leader, and the followers in a random order."""
        leader = await self.rack.leader()
        return leader, self.random.sample([name for name in self.rack.names if name != leader], 2)

    async def _freeze_at_acknowledgement(self, victims: list[str]) -> None:
        self.rack.delay_syncs(_SLOW_SYNC_SECONDS)
        await self.await_writes(8)  # the writes that began with fast syncs have now ended
        self.traffic.on_acknowledgement = lambda: self.rack.freeze(*victims)
        await self.rack.until(lambda: self.traffic.on_acknowledgement is None, "a write is acknowledged")

    async def _cut_all_at(self, triggers: list[str], pattern: str, points: int, survivors: Survivors) -> None:
        """Cut all nodes at one of the first `points` of an operation, in any of the `triggers`."""
        point = self.random.randint(1, points)
        for name in triggers:
            self.rack.arm(name, pattern, point, self.rack.names)
        await self.rack.until_frozen()
        await self.rack.cut_power(self.rack.names, survivors)

    # -- the cuts ---------------------------------------------------------------------------------

    async def cut_all_at_an_acknowledgement(self, survivors: Survivors) -> str:
        leader, _ = await self._roles()
        await self._freeze_at_acknowledgement(self.rack.names)
        await self.rack.cut_power(self.rack.names, survivors)
        return leader

    async def cut_all_while_a_follower_lags(self, survivors: Survivors) -> str:
        """Only two nodes have the last writes, and one of those stays down."""
        leader, (lagging, current) = await self._roles()
        self.rack.freeze(lagging)
        await self._freeze_at_acknowledgement(self.rack.names)
        await self.rack.cut_power(self.rack.names, survivors)
        return self.random.choice([leader, current])

    async def cut_all_before_a_sync_of_the_log(self, survivors: Survivors) -> None:
        """Slow syncs make the batches large, so that there are several pages to tear."""
        self.rack.delay_syncs(_SLOW_SYNC_SECONDS)
        await self.await_writes(4)
        await self._cut_all_at(self.rack.names, ".wal: before its sync", 1, survivors)

    async def cut_the_leader(self, survivors: Survivors) -> str:
        leader, followers = await self._roles()
        await self._freeze_at_acknowledgement([leader])
        self.rack.delay_syncs(0)
        # A machine without power resets no connection, so it stays frozen until it is replaced.
        await self.rack.cluster.wait_leader(PATIENCE_SECONDS, among=followers)
        await self.rack.cut_power([leader], survivors)
        return leader

    async def cut_all_during_a_snapshot(self, survivors: Survivors) -> str:
        writer, other, _ = self.random.sample(self.rack.names, 3)
        await self._cut_all_at([writer], "/snapshots/", 8, survivors)
        return other

    async def cut_all_during_a_rollover(self, survivors: Survivors) -> str:
        writer, other, _ = self.random.sample(self.rack.names, 3)
        # A rollover begins with the prepared segment, and ends by recording its extent.
        await self._cut_all_at([writer], self.random.choice(["/wal/prepared", "/extent"]), 6, survivors)
        return other

    async def cut_all_during_an_election(self, survivors: Survivors) -> str:
        leader, followers = await self._roles()
        self.rack.freeze(leader)
        # A rollover also writes the hard state. It ends before the shortest election timeout, 1 s.
        await asyncio.sleep(0.5)
        await self._cut_all_at(followers, "/hard_state", 6, survivors)
        return self.random.choice(self.rack.names)

    async def cut_all_during_a_snapshot_install(self, survivors: Survivors) -> str:
        leader, (receiver, _) = await self._roles()
        await self.rack.cut_power([receiver], survivors)
        await self.await_writes(3 * SNAPSHOT_ENTRIES + TRAILING_ENTRIES)
        self.rack.start(receiver)
        self.rack.arm(receiver, ".part", self.random.randint(1, 12), self.rack.names)
        with self.traffic.paused():
            await self.rack.until(lambda: self.rack.shims[receiver].is_counting, "the install begins")
        await self.rack.until_frozen()
        await self.rack.cut_power(self.rack.names, survivors)
        return leader

    async def cut_all_during_a_restart(self, survivors: Survivors) -> str:
        """The second cut meets a node that is recovering from the first."""
        await self.cut_all_at_an_acknowledgement(survivors)
        recovering, other, _ = self.random.sample(self.rack.names, 3)
        self.rack.start(*self.rack.names)
        await self._cut_all_at([recovering], "/data", 12, survivors)
        return other

    # -- the checks -------------------------------------------------------------------------------

    async def check_return(self, *, without: str | None) -> None:
        """Restore the power. The nodes must have every acknowledged write, and take new ones.

        With only a bare majority, no third copy can hide that a node has lost what it had promised.
        """
        self.rack.start(*(name for name in self.rack.names if name != without))
        with self.traffic.paused():
            await self.rack.leader()
            await self.traffic.check()
        await self.await_writes(5)

    async def await_all_nodes(self) -> None:
        """Start the node that has stayed down, and wait until it has caught up."""
        with self.traffic.paused():
            self.rack.start(*self.rack.names)
            await self.rack.until_caught_up()

    async def check_every_node(self) -> None:
        """Each node must be able to lead, and then have every write in its own state."""
        await self.traffic.stop()
        for name in self.rack.names:
            await self.rack.make_leader(name)
            await self.traffic.check()
        await self.rack.until_caught_up()
