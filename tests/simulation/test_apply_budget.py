"""A node with a backlog of slow entries returns to its event loop between them."""

import asyncio

import pytest

from tests.simulation.disks.support import Pairs, cluster_of, until, virtual, whole

SLOW_SECONDS = 0.004


class Slow(Pairs):
    """The hook `slow` takes virtual time, and records for how long each loop iteration ran it."""

    def __init__(self, slow, blocked):
        super().__init__()
        self._slow, self._blocked, self._time = slow, blocked, 0

    def _spend(self, hook):
        loop = asyncio.get_running_loop()
        if hook == self._slow and self._blocked:
            if not self._blocked[-1]:
                loop.call_soon(self._blocked.append, 0)
            self._blocked[-1] += SLOW_SECONDS
            loop._now += SLOW_SECONDS

    def apply(self, entry):
        self._spend("apply")
        return super().apply(entry)

    def advance(self, time):
        self._spend("advance")
        self._time = time

    def wakes_at(self):
        return self._time + 1 if self._slow == "advance" and not self.pairs else None


@pytest.mark.long
@pytest.mark.parametrize("slow", ["apply", "advance"])
@pytest.mark.parametrize("batch_bytes", [1, 512 * 1024])
@virtual
async def test_a_backlog_of_small_batches_is_applied_in_short_turns(slow, batch_bytes, monkeypatch):
    monkeypatch.setattr("replog.replica.apply._READ_BYTES_MAX", batch_bytes)
    blocked = []
    async with cluster_of(lambda: Slow(slow, blocked)) as cluster:
        leader, victim, _ = await whole(cluster)
        cluster.kill(victim)
        for number in range(100):
            if slow == "apply":
                await cluster.nodes[leader].propose(b"%d=" % number)
            await asyncio.sleep(0.03)
        await cluster.nodes[leader].propose(b"last=")
        await asyncio.sleep(0.2)

        blocked.append(0)
        await cluster.start(victim)
        await until(lambda: "last" in cluster.nodes[victim].state_machine.pairs, "the follower catches up")

    assert sum(blocked) >= 100 * SLOW_SECONDS
    assert max(blocked) <= 10 * SLOW_SECONDS
