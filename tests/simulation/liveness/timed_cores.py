"""Cores with the default timers on links like TCP's, which is cheap enough to simulate hours."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, replace
from functools import partial
from heapq import heappop, heappush
from itertools import count, permutations
from random import Random

from replog.config import ClusterConfig, NodeConfig
from replog.raft import CoreConfig
from replog.raft.events import CampaignStarted
from tests.machinery.cores.cluster import CoreCluster, members

TICK = 0.02
SYNC = 0.002


@dataclass(frozen=True)
class Links:
    round_trips: tuple[float, float] = (0.0002, 0.0004)
    """Each direction of each link gets half of a round trip from this range."""
    loss: float = 0.0
    """A lost message is retransmitted with exponential backoff, and holds up those behind it."""
    lossy_share: float = 1.0
    """The share of the directions that lose messages."""


class TimedCores(CoreCluster):
    def __init__(self, seed, links, *, voters=3, unordered=()):
        """The nodes in `unordered` have only random timeouts, as up to release 0.17.0."""
        super().__init__()
        self.now, self.pre_votes = 0.0, Counter()
        self._random, self._queue, self._numbers = Random(seed), [], count()
        names = [f"n{number}" for number in range(1, voters + 1)]
        self._delays = {link: self._random.uniform(*links.round_trips) / 2 for link in permutations(names, 2)}
        self._losses = {link: links.loss * (self._random.random() < links.lossy_share) for link in self._delays}
        self._arrivals = dict.fromkeys(self._delays, 0.0)
        for name in names:
            config = CoreConfig.from_configs(ClusterConfig(), NodeConfig(node_id=name, data_dir="unused"))
            config = replace(config, ordered_succession=name not in unordered)
            node = self.add(config, members(names), partial(Random(f"{seed} {name}").randint, 50, 100))
            self._at(self._random.random() * TICK, self._tick, node)

    def _at(self, when, *call):
        heappush(self._queue, (when, next(self._numbers), call))

    def _tick(self, node):
        if node.alive:
            node.core.tick()
            self._at(self.now + TICK, self._tick, node)
            self.flush(node)

    def _receive(self, node, message):
        if node.alive:
            node.core.receive(message)
            self.flush(node)

    def flush(self, node):
        while (ready := node.take_ready()) is not None:
            self.pre_votes[node.node_id] += sum(
                type(each) is CampaignStarted and each.pre_vote for each in ready.events
            )
            if node.core.is_leader:
                assert self.leaders.setdefault(node.core.term, node.node_id) == node.node_id

    def send(self, node, message):
        link = message.source, message.target
        if link in self.cut:
            return
        delay = self._delays[link] + SYNC * type(message).__name__.startswith(("Vote", "Append"))
        backoff = 0.2 + self._delays[link] + self._delays[link[::-1]]
        while self._random.random() < self._losses[link]:
            delay, backoff = delay + backoff, 2 * backoff
        self._arrivals[link] = max(self._arrivals[link], self.now + delay)
        self._at(self._arrivals[link], self._receive, self.nodes[message.target], message)

    def run(self, seconds, until=lambda: False):
        ends = self.now + seconds
        while self._queue[0][0] <= ends and not until():
            self.now, _, (function, *arguments) = heappop(self._queue)
            function(*arguments)

    def leader(self):
        """The running leader that has committed an entry of its term, if there is one."""
        for node in self.nodes.values():
            core = node.core
            if node.alive and core.is_leader and core.term_at(core.committed_index) == core.term:
                return node
        return None

    @property
    def term(self):
        return max(node.core.term for node in self.nodes.values())

    def settle(self):
        """Return the leader and its followers by name, at a random phase of the heartbeats."""
        self.run(60, self.leader)
        self.run(1 + self._random.random())
        self.run(60, self.leader)
        leader = self.leader()
        return leader, [node for node in self.nodes.values() if node is not leader]

    def fail_over(self, leader):
        """Silence `leader`. Return the seconds until the next one commits, and the terms used."""
        began, term = self.now, self.term
        leader.crash()
        self.run(60, self.leader)
        return self.now - began, self.term - term
