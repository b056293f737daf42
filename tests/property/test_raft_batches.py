"""Cores that take in many messages before their next `Ready`, like a node that was paused.

No later message of a batch may make an earlier one wrong.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random

import pytest

from replog.errors import ReplogError
from replog.raft import AddLearner, AddVoter, CoreConfig, RemoveNode
from replog.raft.messages import InstallSnapshot
from replog.types import Membership, NodeId
from tests.machinery.cores.cluster import CoreCluster, CoreNode, members
from tests.property.schedule import SMALL
from tests.support.sweeps import fresh_seeds

VOTERS, JOINING = ("1", "2", "3"), ("4", "5")


class Batches:
    """Rounds, in which each node that is awake takes in all that waits for it, and then its Readys.

    The order is random, except that a link keeps its own.
    """

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.cluster = CoreCluster()
        self.asleep: dict[NodeId, int] = {}
        """For so many more rounds the node is paused."""
        self.counts: dict[str, int] = {}
        for name in (*VOTERS, *JOINING):
            config = CoreConfig(node_id=name, **SMALL)
            self.cluster.add(
                config, members(VOTERS) if name in VOTERS else Membership(), lambda: self.random.randint(8, 16)
            )

    def run(self, rounds: int) -> None:
        inputs: Sequence[Callable[[CoreNode], None]] = [self.propose] * 6 + [
            self.change,
            self.demote,
            self.demote,
            self.compact,
            self.lose,
            self.lose,
        ]
        for _ in range(rounds):
            for name, node in self.random.sample(sorted(self.cluster.nodes.items()), len(self.cluster.nodes)):
                self.asleep[name] = self.asleep.get(name, 0) - 1
                if self.asleep[name] > 0:
                    continue
                self.take_in(node)
                for give in self.random.sample(inputs, self.random.randint(0, 2)):
                    with suppress(ReplogError):
                        give(node)
                    node.core.check()
                while (ready := node.take_ready()) is not None:
                    for event in ready.events:
                        self.count(type(event).__name__)
                self.cluster.check()
                if self.random.random() < (0.1 if node.core.is_leader else 0.005):
                    self.asleep[name] = self.random.randint(5, 60)

    def take_in(self, node: CoreNode) -> None:
        waiting = [
            link for link in sorted(self.cluster.links) if link[1] == node.node_id for _ in self.cluster.links[link]
        ]
        self.random.shuffle(waiting)
        for link in waiting:
            message = self.cluster.deliver(*link)
            node.core.check()
            if isinstance(message, InstallSnapshot):
                self.count("InstallSnapshot")
                self.cluster.nodes[message.source].core.snapshot_sent(message.target, message.meta.index)
        node.core.tick()

    def count(self, what: str) -> None:
        self.counts[what] = self.counts.get(what, 0) + 1

    def propose(self, node: CoreNode) -> None:
        node.propose([f"{self.random.random()}"[:10] for _ in range(self.random.randint(1, 8))])

    def change(self, node: CoreNode) -> None:
        names = self.random.sample((*VOTERS, *JOINING), self.random.randint(1, 3))
        node.core.change_membership(
            [self.random.choice((AddVoter, AddVoter, AddLearner, RemoveNode))(node=name) for name in names]
        )

    def demote(self, node: CoreNode) -> None:
        """The leader demotes or removes itself."""
        node.core.change_membership([self.random.choice((AddLearner, RemoveNode))(node=node.node_id)])
        self.count("demotion")

    def compact(self, node: CoreNode) -> None:
        base = node.disk.snapshot.index if node.disk.snapshot is not None else 0
        applied = node.core.applied_index
        if base < applied <= node.disk.last_index:
            node.compact(applied, max(node.disk.first_index, min(applied + 1, node.core.retain_index)))

    def lose(self, node: CoreNode) -> None:
        """A connection breaks, and what is on it is lost."""
        other = self.random.choice(VOTERS)
        self.cluster.links.pop((node.node_id, other), None)
        node.core.peer_lost(other)


@pytest.mark.long
def test_nothing_that_a_batch_takes_back_leaves_the_core() -> None:
    for seed in (5, 48, 106):  # each of these has once found something
        Batches(seed).run(300)


def run_batches(seed: int) -> Counter[str]:
    """What the batches met. The seed is named when it fails."""
    batches = Batches(seed)
    try:
        batches.run(400)
    except AssertionError as error:
        raise AssertionError(f"seed {seed}: {error}") from error
    return Counter(batches.counts)


@pytest.mark.slow
@pytest.mark.long
def test_batches_meet_what_they_are_for() -> None:
    counts: Counter[str] = Counter()
    for seed in range(200, 212):
        counts += run_batches(seed)

    assert {"demotion", "ConflictTruncated", "SnapshotInstalled", "RemovedFromMembership", "TransferEnded"} <= set(
        counts
    ), counts


@pytest.mark.long
@pytest.mark.timeout(0)
def test_sweep_for_a_batch_that_takes_back_what_has_left() -> None:
    for seed in fresh_seeds():
        run_batches(seed)
