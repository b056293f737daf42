"""Fault injection. Each enabled kind of fault occurs at random times.

Wiped disks and bit flips affect only a minority, because no protocol survives the loss of a
majority's disks; `corruption` goes further. Membership changes are requested from the
leader, as an operator would.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from itertools import product
from random import Random
from typing import Any, Final

from replog.cluster_version import NEWEST_VERSION, OLDEST_SERVED_VERSION, VERSION_4
from replog.raft.rules.membership import AddLearner, AddVoter, MembershipChange, RemoveNode
from replog.testing.shell import Connection, VirtualCluster
from replog.testing.simulator.clock import MILLISECOND, SECOND, VirtualClock
from replog.testing.simulator.corruption import Corruption
from replog.testing.simulator.coverage import Coverage
from replog.testing.simulator.node import SimulatedNode
from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.simulator import Simulator
from replog.testing.simulator.workload import KvWorkload
from replog.types import NodeId

DURATIONS_MS: Final = (100, 1000, 5000)
_VOTERS_MAX = 7
_HEALTHY_LINK: Final = {
    "cut": False,
    "refuse": False,
    "unread": False,
    "piece_bytes_max": None,
    "bytes_per_second": None,
    "latency_seconds": 0.0001,
    "jitter_seconds": 0.0002,
}


class FaultInjector:
    """Schedules faults of the network, processes and disks of any `VirtualCluster`."""

    overlaps = True
    """Whether a kind of fault may recur before its last occurrence has ended."""

    def __init__(
        self, cluster: VirtualCluster, random: Random, coverage: Coverage, trace: Callable[[str], None]
    ) -> None:
        self.cluster, self.random, self.coverage, self.trace = cluster, random, coverage, trace
        self.clock, self.network = VirtualClock(cluster._loop), cluster.network
        self.end_us = math.inf
        """No fault begins after this time."""
        self._lasts_us = 0

    def hosts(self) -> list[str]:
        """The hosts that a partition divides."""
        return [*self.cluster.names]

    def targets(self) -> list[NodeId]:
        """The nodes that a fault may hit. One that is listed twice is hit twice as often."""
        return [*self.cluster.nodes]

    def leader(self) -> NodeId | None:
        return self.pick(self.cluster.leaders())

    def restore(self) -> None:
        """End the faults of all links and disks. Broken connections stay broken."""
        self.end_us = 0
        self.change_links(**_HEALTHY_LINK)
        for disk in self.cluster.disks.values():
            disk.heal()

    def change_links(self, **fields: Any) -> None:
        for source, target in product(self.hosts(), repeat=2):
            self.network.link(source, target).change(**fields)

    def repeat(self, rate: float, fault: Callable[[], object], after_us: int = 0) -> None:
        """Inject `fault` at random times, about `rate` times per second."""
        roll = self.random.random()  # also if it is disabled, so that the other faults do not move
        if rate:
            self.clock.after(after_us + int(roll * 2 * SECOND / rate), self._inject, rate, fault)

    def _inject(self, rate: float, fault: Callable[[], object]) -> None:
        if self.clock.now_us < self.end_us:
            self._lasts_us = 0
            fault()
            self.repeat(rate, fault, 0 if self.overlaps else self._lasts_us)

    def on_a_node(self, fault: Callable[[NodeId], object]) -> Callable[[], object]:
        """A fault that applies `fault` to one of the `targets`, if there is one."""
        return lambda: (name := self.pick(self.targets())) and fault(name)

    def pick(self, names: list[NodeId]) -> NodeId | None:
        return names[int(self.random.random() * len(names))] if names else None

    def duration_us(self, low_ms: float, high_ms: float) -> int:
        """Choose how long the current fault lasts."""
        self._lasts_us = self.random.randint(round(low_ms * MILLISECOND), round(max(low_ms, high_ms) * MILLISECOND))
        return self._lasts_us

    def a_while_us(self) -> int:
        return self.duration_us(0, self.random.choice(DURATIONS_MS))

    def note(self, kind: str, text: str) -> None:
        self.coverage.add(kind)
        self.trace(text)

    def partition(self, high_ms: int = 1500) -> None:
        random, names, leader = self.random, self.hosts(), self.leader()
        if len(names) < 2:
            return
        random.shuffle(names)
        kind = random.choice(("halves", "leader", "bridge", "one way"))
        middle = random.randint(1, len(names) - 1)
        if kind == "leader" and leader is not None:
            self.network.part([leader], [name for name in names if name != leader], one_way=random.random() < 0.3)
        elif kind == "bridge" and len(names) > 2:
            self.network.part(names[1 : middle + 1], names[middle + 1 :])
        else:
            self.network.part(names[:middle], names[middle:], one_way=kind == "one way")
        self.note("partitions", f"partition ({kind}): {', '.join(f'{a}->{b}' for a, b in self.network.cuts())}")
        self.clock.after(self.duration_us(50, high_ms), self._heal_partition)

    def _heal_partition(self) -> None:
        if self.network.cuts():
            self.network.heal()
            self.trace("the partition heals")

    def connection_faults(self) -> dict[str, Callable[[], object]]:
        """The faults of TCP."""
        connection, link, random = self._on_a_connection, self._degrade_link, self.random
        return {
            "half-closed": connection(Connection.half_close),
            "reset": connection(Connection.reset),
            "unread": connection(lambda each: each.change(unread=True)),
            "forgotten": connection(lambda each: each.change(cut=True)),  # for good, as by a firewall
            "unread link": lambda: link(unread=True),
            "cut link": lambda: link(cut=True),
            "fragmenting link": lambda: link(piece_bytes_max=random.choice((1, 3, 50))),
            "slow link": lambda: link(latency_seconds=random.random() * 0.3),
        }

    def _on_a_connection(self, fault: Callable[[Connection], object]) -> Callable[[], object]:
        return lambda: (connections := self.network.connections()) and fault(self.random.choice(connections))

    def _degrade_link(self, **fields: Any) -> None:
        if len(hosts := self.hosts()) > 1:
            link = self.network.link(*self.random.sample(hosts, 2))
            link.change(**fields)
            self.clock.after(self.a_while_us(), partial(link.change, **{name: _HEALTHY_LINK[name] for name in fields}))

    def pause(self, name: NodeId, high_ms: int = 2000) -> int:
        """Returns the duration in microseconds."""
        duration_us = self.duration_us(10, high_ms)
        self.note("pauses", f"{name} pauses for {duration_us / SECOND:.3f} s")
        self.clock.pause(name, duration_us)
        return duration_us

    def fail_disk(self, name: NodeId, sync_share: float = 0.7) -> None:
        if self.random.random() < sync_share:
            self.cluster.disks[name].fail_syncs, kind = 1, "sync"
        else:
            self.cluster.disks[name].fail_writes, kind = 1, "write"
        self.note(f"{kind} failures set", f"the disk of {name} will fail")

    def fill_disk(self, name: NodeId) -> None:
        disk = self.cluster.disks[name]
        disk.free_bytes = self.random.choice((0, 100, 5000))
        self.note("disks filled", f"the disk of {name} has {disk.free_bytes} bytes left")
        self.clock.after(self.duration_us(100, 2000), setattr, disk, "free_bytes", None)


class SimulatorFaults(FaultInjector):
    """The faults of one simulated run, until `end_us`."""

    def __init__(self, simulator: Simulator, end_us: int) -> None:
        super().__init__(simulator.cluster, simulator.stream("faults"), simulator.coverage, simulator.trace)
        self._simulator, self._nodes, self._rates = simulator, simulator.nodes, simulator.faults
        limit = simulator.plan.faults_until_us
        self.end_us = min(end_us, limit) if limit is not None else end_us
        self.corruption = Corruption(simulator)

    def begin(self) -> None:
        rates = self._simulator.messages.rates = self._rates
        self.change_links(jitter_seconds=rates.delay_us_max / SECOND)
        self.repeat(rates.partitions, self._partition)
        self.repeat(rates.crashes, self.on_a_node(self._crash_soon))
        self.repeat(rates.blackouts, self._blackout)
        self.repeat(rates.pauses, self.on_a_node(self.pause))
        self.repeat(rates.slow_disks, self.on_a_node(self._slow_disk))
        self.repeat(rates.sync_failures, self.on_a_node(self.fail_disk))
        self.repeat(rates.full_disks, self.on_a_node(self.fill_disk))
        self.repeat(rates.bit_flips, self._flip_bits)
        self.repeat(rates.transfers, self._transfer)
        self.repeat(rates.changes, self._change)
        self.repeat(rates.replacements, self._replace)
        self.repeat(rates.snapshots, self.on_a_node(lambda name: self._nodes[name].take_snapshot()))
        self.repeat(rates.slow_applies, self.on_a_node(self._slow_apply))
        self.repeat(rates.corruption, self.corruption.inject)
        self.repeat(rates.upgrades, self.on_a_node(self._upgrade))
        self.repeat(rates.resets, self._reset)
        self.repeat(rates.retimings, self.on_a_node(self._retime))
        self.repeat(rates.connection_faults, self._connection_fault)
        if rates.slow_calls:
            self.repeat(rates.slow_calls, self.on_a_node(self._slow_call))
        if rates.link_bytes_per_second:
            self.change_links(bytes_per_second=rates.link_bytes_per_second)
            self.repeat(rates.large_commands, self._large_command)

    def heal(self) -> None:
        """End all faults, and start every node that can start."""
        self.restore()
        self._simulator.faults_active = False
        self._simulator.messages.rates = FaultProfile()
        for name, node in self._nodes.items():
            node.sync_us_max, node.apply_us, node.crash_in_write = 400, 0, None
            if node.config.node.cluster_version_max < NEWEST_VERSION:
                node.stop(power=False)
                node.configure_node(cluster_version_max=NEWEST_VERSION)
            self._simulator.start_node(name)
        self.trace("everything heals")

    def hosts(self) -> list[str]:
        return [name for name, node in self._nodes.items() if not node.retired]

    # --- Network

    def _partition(self) -> None:
        self.partition()
        if self._rates.losses_noticed and self.random.random() < 0.5:
            self._reject(self.network.cuts(), self._lasts_us)

    def _connection_fault(self) -> None:
        kind, fault = self.random.choice([*self.connection_faults().items()])
        self.note("connection faults", f"connection fault ({kind})")
        fault()

    def _reset(self) -> None:
        """Make followers take the leader for dead, while it still serves clients."""
        if (leader := self.leader()) is not None:
            followers = [name for name in self.targets() if name != leader and self.random.random() < 0.8]
            self.note("resets", f"the connections of {leader} to {followers} are reset")
            self._reject([*product([leader], followers), *product(followers, [leader])], self.duration_us(20, 300))

    def _reject(self, links: list[tuple[str, str]], duration_us: int) -> None:
        """Reset the connections over `links` and refuse new ones, as a firewall may."""
        for ends in links:
            link = self.network.link(*ends)
            link.change(cut=False, refuse=True)
            self.clock.after(duration_us, partial(link.change, refuse=False))
            for connection in self.network.connections(*ends):
                connection.reset()

    # --- Processes

    def _crash_soon(self, name: NodeId) -> None:
        if self.random.random() < 0.5:
            self._nodes[name].crash_in_write = partial(self._crash, name)
        else:
            self._crash(name)

    def _crash(self, name: NodeId) -> None:
        self._kill(name, power=self.random.random() < 0.7)
        self._restart_later(name)

    def _blackout(self) -> None:
        self.note("blackouts", "all nodes go down")
        for name in self.targets():
            self._kill(name, power=True)
            self._restart_later(name)

    def _retime(self, name: NodeId) -> None:
        """Restart a node with other timers, as a rolling change of the configuration does."""
        node = self._nodes[name]
        if node.replica is not None and node.replica.application.cluster_version >= VERSION_4:
            tick_ms, ticks = self.random.choice(((5, 12), (10, 15), (10, 100), (15, 40)))
            self.note("changed timers", f"{name} gets an election timeout of {ticks} ticks of {tick_ms} ms")
            node.configure_timers(ticks, tick_ms=tick_ms)
            self._crash(name)

    def _upgrade(self, name: NodeId) -> None:
        """Restart a node with the newest release, or occasionally with an old one."""
        kind, version = (
            ("rollbacks", OLDEST_SERVED_VERSION) if self.random.random() < 0.15 else ("upgrades", NEWEST_VERSION)
        )
        self.note(kind, f"{name} is upgraded to a release with cluster version {version}")
        self._nodes[name].configure_node(cluster_version_max=version)
        self._crash(name)

    def _kill(self, name: NodeId, *, power: bool) -> None:
        when = " in the middle of a write" if self._nodes[name].busy else ""
        self.note("crashes", f"{name} {'loses power' if power else 'is killed'}{when}")
        self._nodes[name].stop(power=power)

    def _restart_later(self, name: NodeId) -> None:
        down_us = self.duration_us(self._rates.restart_us_min / MILLISECOND, self._rates.restart_us_max / MILLISECOND)
        self.clock.after(down_us, self._restart, name)

    def _restart(self, name: NodeId) -> None:
        node = self._nodes[name]
        if node.up or node.retired:
            return
        if self._simulator.faults_active and self.random.random() < 0.1:
            node.disk.fuse = self.random.randint(0, 20)
        if not self._simulator.start_node(name) and not node.retired:
            self.clock.after(self.duration_us(1, 50), self._restart, name)
        node.disk.fuse = None

    def _slow_apply(self, name: NodeId) -> None:
        self._nodes[name].apply_us = self.random.choice((1, 5, 30)) * MILLISECOND
        self.coverage.add("slow applies")
        self.clock.after(self.duration_us(100, 1000), setattr, self._nodes[name], "apply_us", 0)

    def _slow_call(self, name: NodeId) -> None:
        if (machine := self._nodes[name].machine) is not None:
            machine.next_call_seconds = self.duration_us(50, 1500) / SECOND
            self.note("slow calls", f"the next call of {name} takes {machine.next_call_seconds:.3f} s")

    def _large_command(self) -> None:
        if isinstance(workload := self._simulator.workload, KvWorkload):
            workload.next_padding_bytes = int(self.random.uniform(0.2, 1) * self._rates.link_bytes_per_second)
            self.note("large commands", f"the next put has {workload.next_padding_bytes} bytes")

    # --- Disks

    def _slow_disk(self, name: NodeId) -> None:
        node = self._nodes[name]
        node.sync_us_max = self.random.choice((20, 200, 2000)) * MILLISECOND
        self.note("slow disks", f"the disk of {name} takes up to {node.sync_us_max / SECOND:.3f} s per sync")
        self.clock.after(self.duration_us(200, 2000), setattr, node, "sync_us_max", self._rates.sync_us_max)

    def _flip_bits(self) -> None:
        """Kill a node and flip bits on its disk."""
        intact = [name for name in self.targets() if not self._nodes[name].may_refuse_start]
        if not self._can_lose_a_disk() or (name := self.pick(intact)) is None:
            return
        self._kill(name, power=False)
        node = self._nodes[name]
        paths = [path for path in node.disk.paths() if node.disk.size(path)]
        for _ in range(self.random.randint(1, 3)):
            if paths:
                path = self.random.choice(paths)
                node.disk.flip_bits(path, self.random.randrange(node.disk.size(path)), 1 << self.random.randrange(8))
                self.trace(f"a bit flips in {path}")
        node.may_refuse_start = node.record.corrupted = True
        self.coverage.add("rot")
        self._restart_later(name)

    def _can_lose_a_disk(self) -> bool:
        """Whether a majority of the disks would still hold what they promised."""
        return (
            sum(node.may_refuse_start or node.retired for node in self._nodes.values()) < (self._rates.nodes - 1) // 2
        )

    # --- Administration

    def _transfer(self) -> None:
        leader = self._simulator.leader
        if leader is not None and (others := [name for name in leader.core.membership.voters if name != leader.node]):
            target = self.random.choice(others)
            self.note("transfers", f"{leader.node} is asked to transfer leadership to {target}")
            leader.transfer_leadership(target)

    def _change(self) -> None:
        """Request a membership change. It may be impossible."""
        if (leader := self._simulator.leader) is None:
            return
        membership = leader.core.membership
        voters, learners = list(membership.voters), list(membership.learners)
        roll = self.random.random()
        changes: list[MembershipChange]
        if roll < 0.35 and len(membership.nodes) < _VOTERS_MAX:
            changes = [self._new_learner()]
        elif roll < 0.7 and learners:
            changes = [AddVoter(node=self.random.choice(learners))]
        elif roll < 0.85 and len(voters) > 1:
            changes = [AddLearner(node=self.random.choice(voters))]
        elif len(voters) > 2:
            changes = [RemoveNode(node=self.random.choice(voters))]
            if learners and self.random.random() < 0.5:
                changes.append(AddVoter(node=self.random.choice(learners)))
        else:
            return
        self._request(leader, changes)

    def _request(self, leader: SimulatedNode, changes: list[MembershipChange]) -> None:
        self.note("membership changes asked", f"{leader.node} is asked for {changes}")
        leader.change(partial(leader.core.change_membership, changes))

    def _new_learner(self) -> AddLearner:
        """Start a node with a new name, and return the change that adds it."""
        name = f"n{len(self._nodes) + 1}"
        self._simulator.add_node(name, joins=True)
        self._simulator.start_node(name)
        self.change_links(jitter_seconds=self._rates.delay_us_max / SECOND)
        return AddLearner(node=name, address=self.cluster.addresses[name])

    def _replace(self) -> None:
        """Wipe a node. Then request a new learner, and the removal of the old name."""
        if (leader := self._simulator.leader) is None or not self._can_lose_a_disk():
            return
        name = self.pick(
            [each for each in leader.core.membership.voters if each != leader.node and each in self.hosts()]
        )
        if name is None:
            return
        node = self._nodes[name]
        if node.up:
            self._kill(name, power=True)
        node.disk.wipe()
        node.retired = True
        self.note("nodes wiped and replaced", f"the disk of {name} is wiped")
        self._request(leader, [self._new_learner(), RemoveNode(node=name)])
