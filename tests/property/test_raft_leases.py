"""Leases, and the age of states, against real time.

Each clock begins anywhere in a tick. Their rates differ by no more than the configured drift.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Any

import pytest

from replog.errors import ReplogError
from replog.raft import CoreConfig
from replog.raft.messages import AppendEntries, CoreMessage, HeartbeatReply
from replog.types import Index, NodeId
from tests.machinery.cores.cluster import CoreCluster, CoreNode, members
from tests.support.sweeps import fresh_seeds

NAMES = ("1", "2", "3")


@dataclass
class Clock:
    """The clock of one node. It shows `offset + rate * time`, in ticks."""

    offset: float
    rate: float
    last_tick: int = 0
    """The last tick that the core was given."""

    def ticks(self, time: float) -> int:
        return int(self.offset + self.rate * time)

    def time_of(self, tick: int) -> float:
        return (tick - self.offset) / self.rate


class Leases:
    """At every moment, a node with a valid lease must be the newest leader there is."""

    def __init__(self, seed: int, **config: Any) -> None:
        self.random = random = Random(seed)
        self.cluster = CoreCluster()
        self.time = 0.0
        """In ticks of a clock that is right."""
        drift_percent = random.choice((0, 0, 10, 20))
        slowest = 1 - drift_percent / 100
        self.clocks = {name: Clock(random.random(), random.choice((1.0, slowest))) for name in NAMES}
        self.committed_index = 0
        """The highest that any node has known."""
        self.commits: list[tuple[float, Index]] = [(-100.0, 0)]
        """(time, committed_index) of each rise."""
        self.late: deque[tuple[float, CoreMessage]] = deque()
        """(time, message): arrives only then, and may be a copy."""
        self.slow: dict[tuple[NodeId, NodeId], tuple[float, bool]] = {}
        """(until, only_appends): links that carry nothing until then, or no appends."""
        self.counts = {"lease": 0, "leader": 0, "restart": 0, "transfer": 0, "fresh": 0}
        least = random.randint(5, 8)
        settings = {
            "election_timeout_ticks_min": least,
            "election_timeout_ticks_max": least + 1,
            "heartbeat_ticks": 2,
            **config,
        }
        for name in NAMES:
            core_config = CoreConfig(
                node_id=name, lease_drift_percent=drift_percent, quiet_after_start=True, **settings
            )
            self.cluster.add(core_config, members(NAMES), lambda: least + (random.random() < 0.2))

    def run(self, ticks: int) -> None:
        random = self.random
        while self.time < ticks:
            self.time += random.random() / 4
            for name in random.sample(NAMES, len(NAMES)):
                node, clock = self.cluster.nodes[name], self.clocks[name]
                self.deliver_to(node)
                if clock.ticks(self.time) > clock.last_tick:
                    clock.last_tick = clock.ticks(self.time)
                    node.core.tick()
                self.disturb(node)
                while node.take_ready() is not None:
                    pass
                self.check()

    def deliver_to(self, node: CoreNode) -> None:
        node.core.observe_time(self.clocks[node.node_id].ticks(self.time))
        for link in [link for link in sorted(self.cluster.links) if link[1] == node.node_id]:
            if self.random.random() < 0.002:
                self.slow[link] = (self.time + self.random.uniform(2, 10), self.random.random() < 0.5)
            slow_until, only_appends = self.slow.get(link, (0.0, False))
            while self.cluster.links[link] and self.random.random() < 0.8:
                message = self.cluster.links[link][0]
                if slow_until > self.time and not only_appends:
                    break
                if slow_until > self.time and isinstance(message, AppendEntries):
                    self.late.append((slow_until, self.cluster.links[link].popleft()))
                    continue
                if self.random.random() < (0.3 if isinstance(message, HeartbeatReply) else 0.05):
                    self.late.append((self.time + self.random.uniform(0, 8), message))
                    self.cluster.links[link].popleft()
                else:
                    self.cluster.deliver(*link)
        for entry in [entry for entry in self.late if entry[1].target == node.node_id and entry[0] <= self.time]:
            self.late.remove(entry)
            with suppress(ReplogError):
                node.core.receive(entry[1])

    def disturb(self, node: CoreNode) -> None:
        roll, core, cluster = self.random.random(), node.core, self.cluster
        if core.is_leader and self.random.random() < 0.1:
            with suppress(ReplogError):
                node.propose(["x"])
        others: list[NodeId] = [name for name in NAMES if name != node.node_id]
        if core.is_leader and roll < 0.01:
            for other in others if roll < 0.007 else others[:1]:
                cluster.cut |= {(node.node_id, other), (other, node.node_id)}
        elif core.is_leader and roll < 0.011:
            self.counts["transfer"] += 1
            with suppress(ReplogError):
                core.transfer_leadership(self.random.choice(others))
        elif core.is_leader and roll < 0.012:
            message = core.abdicate()
            if message is not None:
                cluster.send(node, message)
        elif 0.03 < roll < 0.031:
            self.counts["restart"] += 1
            node.restart()
            core.observe_time(self.clocks[node.node_id].ticks(self.time))
        elif roll > 0.997:
            cluster.cut.clear()

    def check(self) -> None:
        newest_index = max(node.core.committed_index for node in self.cluster.nodes.values())
        if newest_index > self.committed_index:
            self.committed_index = newest_index
            self.commits.append((self.time, newest_index))
        for node in self.cluster.nodes.values():
            self.check_age(node)
        leaders = [node for node in self.cluster.nodes.values() if node.core.is_leader]
        newest = max((node.core.term for node in leaders), default=0)
        self.counts["leader"] += bool(leaders)
        for node in leaders:
            node.core.observe_time(self.clocks[node.node_id].ticks(self.time))
            if node.core.lease_is_valid():
                self.counts["lease"] += 1
                assert node.core.term == newest, (
                    f"S12: {node.node_id} has a lease of term {node.core.term}, and there is a leader of {newest}"
                )
                assert node.core.committed_index == self.committed_index, (
                    f"S12: {node.node_id} would answer reads without the newest commit"
                )

    def check_age(self, node: CoreNode) -> None:
        """The state has all that was committed at the tick that the node names."""
        core, clock = node.core, self.clocks[node.node_id]
        tick = core.fresh_tick(core.applied_index)
        if tick is None:
            return
        self.counts["fresh"] += not core.is_leader and clock.ticks(self.time) - tick < 10
        committed = next(index for time, index in reversed(self.commits) if time <= clock.time_of(tick))
        assert core.applied_index >= committed, (
            f"S12: {node.node_id} has applied {core.applied_index}, at {tick} {committed} was committed"
        )


@pytest.mark.long
def test_no_lease_outlives_its_leadership_and_no_state_is_older_than_its_node_says() -> None:
    for seed in (3, 4, 8, 10, 17):  # without one line or another of what the two are made of, each of these fails
        leases = Leases(seed, pre_vote=bool(seed % 2))
        leases.run(300)
        assert leases.counts["fresh"] > leases.counts["leader"] / 2, "followers mostly know of a time not long ago"


def run_leases(seed: int) -> None:
    """The seed is named when it fails."""
    leases = Leases(seed, pre_vote=bool(seed % 2))
    try:
        leases.run(300)
    except AssertionError as error:
        raise AssertionError(f"seed {seed}: {error}") from error
    assert leases.counts["lease"], f"seed {seed} had no lease"


@pytest.mark.long
@pytest.mark.slow
def test_no_lease_outlives_its_leadership_for_many_seeds() -> None:
    for seed in range(100, 120):
        run_leases(seed)


@pytest.mark.long
@pytest.mark.timeout(0)
def test_sweep_for_a_lease_that_outlives_its_leadership() -> None:
    for seed in fresh_seeds():
        run_leases(seed)
