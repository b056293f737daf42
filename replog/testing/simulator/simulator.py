"""A `VirtualCluster` with generated settings, clients and property checks, determined by one seed.

The network, the disks, the faults, the workload and each node have their own random streams, so
disabling one fault does not change what the others generate. Nothing depends on hash order.

A run injects faults (`faults`), then heals everything and requires progress (`liveness`).
The safety properties are checked at every step.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any, Self
from zlib import crc32

from replog.cluster_version import OLDEST_SERVED_VERSION
from replog.config import TEST_MIN, ClusterConfig, NodeConfig
from replog.errors import DiskFull, StorageError
from replog.raft.events import MembershipCommitted, RoleChanged
from replog.replica.application import Application, Failures
from replog.replica.application.code_change import OwnCode
from replog.replica.effects import Observe, StateDiverged
from replog.replica.messages import Message
from replog.replica.replica import ReplicaConfig
from replog.replica.sessions.table import Sessions
from replog.testing.disks.virtual import PowerCut, VirtualDisk, open_virtual_storage
from replog.testing.properties.ledger import Ledger, PropertyBroken
from replog.testing.properties.safety import Monitor
from replog.testing.shell.loop import VirtualLoop
from replog.testing.simulator.clients import SimulatedClients, generate_limits
from replog.testing.simulator.clock import SECOND, VirtualClock
from replog.testing.simulator.coverage import Coverage
from replog.testing.simulator.messages import MessageFaults
from replog.testing.simulator.node import OpenStorage, SimulatedCluster, SimulatedNode
from replog.testing.simulator.profiles import FaultProfile, generate_faults
from replog.testing.simulator.workload import KvWorkload, WatchedMachine, Workload
from replog.types import Member, Membership, NodeId, Role

TRACE_LINES_MAX = 60


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The inputs of a run. Equal plans give equal runs."""

    seed: int
    profile: str = "swarm"
    fault_seconds: float = 8.0
    faults: FaultProfile | None = None
    """The fault rates. None: generated from the seed and the profile."""
    operations_max: int | None = None
    faults_until_us: int | None = None
    """No new fault starts after this time. Used for shrinking."""
    check_core: bool = False
    """Whether to check the core's own invariants after every turn. This is slow."""
    without: tuple[str, ...] = ()
    """Properties that are off."""
    heals: bool = True
    """False ends the run with the faults, without checking liveness and the history."""


@dataclass(slots=True, kw_only=True)
class Report:
    """The outcome of a run. `broken` is None if all properties held."""

    plan: Plan
    faults: FaultProfile
    broken: PropertyBroken | None = None
    events: int = 0
    virtual_us: int = 0
    digest: int = 0
    """A checksum of everything that happened. Equal plans give equal digests."""
    trace: list[str] = field(default_factory=list)
    """The most recent trace lines."""
    coverage: Coverage = field(default_factory=Coverage)
    operations: int = 0

    def describe(self, options: str = "") -> str:
        """A readable summary. `options` are appended to the command that reproduces the run."""
        lines = [
            f"seed {self.plan.seed}, profile {self.plan.profile}: "
            + ("all properties hold" if self.broken is None else f"BROKEN {self.broken}"),
            f"  faults: {self.faults.describe()}",
            (
                f"  {self.events} events, {self.virtual_us / SECOND:.3f} virtual seconds, {self.operations} operations,"
                f" digest {self.digest:08x}"
            ),
        ]
        if self.broken is not None:
            if self.plan.faults is None or options:
                lines.append(
                    f"  reproduce: python -m tests.machinery run --profile {self.plan.profile} --seed {self.plan.seed}"
                    f" --fault-seconds {self.plan.fault_seconds:g}{options}"
                )
            lines += ["  last events:", *("    " + line for line in self.trace)]
        return "\n".join(lines)


def _advancing_clock(random: Random, seconds_max: float) -> Callable[[], float]:
    """A clock that advances on each reading, so that turns end early and batches split anywhere."""
    now = 0.0

    def read() -> float:
        nonlocal now
        now += random.random() * seconds_max
        return now

    return read


class Simulator:
    """One cluster and its surroundings. Most callers use `run`, scenarios use it in `with`."""

    def __init__(
        self, plan: Plan, *, workload: Workload | None = None, open_storage: OpenStorage = open_virtual_storage
    ) -> None:
        self.plan = plan
        self.check_core = plan.check_core
        self.faults = plan.faults if plan.faults is not None else generate_faults(self.stream("weather"), plan.profile)
        self.clock = VirtualClock(VirtualLoop(plan.seed))
        self.coverage = Coverage()
        self.ledger = Ledger()
        self.workload: Workload = workload if workload is not None else self._generate_workload()
        self.properties = Monitor(self.ledger, without=plan.without)
        self.open_storage = open_storage
        self.messages = MessageFaults(
            self.clock, self.stream("network"), self.coverage, lambda each: self.nodes[each.source].send_late(each)
        )
        self.nodes: dict[NodeId, SimulatedNode] = {}
        self.session_limits = generate_limits(self.stream("session limits"))
        self.clients = SimulatedClients(self, self.stream("workload"), self.stream("sessions"), self.session_limits)
        self.digest = 0
        self.traced: deque[str] = deque(maxlen=TRACE_LINES_MAX)
        self.on_trace: Callable[[str], None] | None = None
        self.faults_active = True
        self.keeps_leader = False
        """L4 applies: there is a leader and nothing fails, so no node may change its role."""
        with self.clock.entered(self.clock.loop):
            self.cluster = SimulatedCluster(
                self,
                cluster_id="simulated",
                entry_bytes_max=ClusterConfig().entry_bytes_max,
                tick_ms=10,
                heartbeat_ticks=3,
                election_timeout_ticks_min=15,
                election_timeout_ticks_max=30,
                state_digest_entries=self.stream("digests").choice((0, 16, 100)),
            )
        members = {name: Member(address=address) for name, address in sorted(self.cluster.addresses.items())}
        self.ledger.memberships = [(0, Membership(voters=tuple(members), members=members))]
        self._drift = self.stream("drift")
        self._applying = self.stream("applying")
        self._apply_seconds = self._applying.choice((0.0, 0.002, 0.02))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.clock.close()

    def stream(self, name: str) -> Random:
        """The random stream of one concern. Changing its `name` changes the run of every seed."""
        return Random(f"{self.plan.seed}/{self.plan.profile}/{name}")

    def _generate_workload(self) -> KvWorkload:
        random = self.stream("kinds")
        return KvWorkload(
            keys=random.choice((2, 5, 8)),
            read_share=random.choice((0.1, 0.4, 0.6)),
            padding_bytes=random.choice((0, 0, 60, 300)),
        )

    # --- Nodes

    def add_node(self, name: NodeId, *, joins: bool = False) -> SimulatedNode:
        """Add a machine with an empty disk. With `joins`, it waits until the cluster adds it."""
        cluster = self.cluster.config if not joins else replace(self.cluster.config, initial_members={})
        self.cluster.add(name, VirtualDisk(self.stream(f"disk {name}")))
        settings = {**TEST_MIN, **self._generate_settings()}
        settings |= {"bind_address": self.cluster.addresses[name], "insecure_anywhere": True}
        settings["auto_readmit"] = False  # the ledger assumes that a node keeps its data directory
        config = ReplicaConfig(cluster=cluster, node=NodeConfig(node_id=name, data_dir=f"/{name}", **settings))
        node = SimulatedNode(self, name, config, self.stream(f"node {name}"))
        if self.faults.upgrades and self.faults_active:
            node.configure_node(cluster_version_max=OLDEST_SERVED_VERSION)
        if self.faults.drift:
            node.clock_rate = 1 + (self._drift.random() * 2 - 1) * self.faults.drift
        self.nodes[name] = node
        self.ledger.records[name] = node.record
        return node

    def start_cluster(self, **settings: Any) -> None:
        """Add and start the initial members. `settings` are fields of `NodeConfig`."""
        for name in self.cluster.config.initial_members:
            self.add_node(name).configure_node(**settings)
            self.start_node(name)

    def _generate_settings(self) -> dict[str, Any]:
        """Most limits are small, so that rollover, compaction and full send windows are common."""
        random = self.stream("limits")
        return {
            "snapshot_entries": random.choice((20, 50, 200, 0)),
            "trailing_entries": random.choice((0, 10, 50)),
            "append_entries_max": random.choice((1, 8, 64)),
            "in_flight_messages_max": random.choice((1, 3, 16)),
            "cache_bytes": random.choice((256, 2048, 65536)),
            "segment_bytes_max": random.choice((4096, 16384)),
            "thrifty_after_requests": random.choice((0, 1, 2, 6)),
            "sync_mode": random.choice(("adaptive", "thread")),
            "scrub_interval_seconds": random.choice((0, 1)) if self.faults.corruption else 0,
        }

    def start_node(self, name: NodeId) -> bool:
        """Returns False if its storage refuses, which is right only after an injected fault."""
        node = self.nodes[name]
        if node.up or node.retired:
            return node.up
        errors_before = node.disk.sync_errors + node.disk.write_errors
        try:
            node.start()
        except PowerCut:
            node.disk.power_cut()
            self.coverage.add("crashes during recovery")
            return False
        except StorageError as error:
            node.disk.process_exit()
            if isinstance(error, DiskFull) or node.disk.sync_errors + node.disk.write_errors > errors_before:
                self.coverage.add("disk errors during recovery")
                self.on_node_failed(node, error)
                return False
            if not node.may_refuse_start:
                raise PropertyBroken(
                    "S14", f"{name} refuses to start from a disk that only lost what was not synced: {error!r}"
                ) from error
            self.coverage.add("starts refused on damage")
            self.trace(f"{name} refuses to start: {error}")
            node.retired = True
            return False
        assert node.replica is not None
        if node.replica.corruption.is_rebuilding:
            self.coverage.add("logs split")
        self.trace(
            f"{name} starts: term {node.record.term}, log to {node.record.log.last_index}, snapshot"
            f" {node.record.snapshot_index}"
        )
        return True

    def on_node_failed(self, node: SimulatedNode, error: Exception) -> None:
        """The storage of a node failed. It starts again a little later."""
        self.trace(f"{node.node} fails: {error}")
        self.clock.after(int(self._drift.random() * SECOND), self._restart_failed, node.node)

    def _restart_failed(self, name: NodeId) -> None:
        node = self.nodes[name]
        if not node.up and not node.retired:
            node.disk.free_bytes = None
            self.start_node(name)

    @property
    def leader(self) -> SimulatedNode | None:
        """The leader with the highest term among the nodes that are up."""
        leaders = [node for node in self.nodes.values() if node.replica is not None and node.replica.core.is_leader]
        return max(leaders, key=lambda node: node.record.term, default=None)

    def require_leader(self) -> SimulatedNode:
        assert self.leader is not None, "there is no leader"
        return self.leader

    def others(self, node: SimulatedNode) -> list[SimulatedNode]:
        return [other for other in self.nodes.values() if other is not node]

    def isolate(self, node: SimulatedNode) -> None:
        """Drop all messages from and to `node` until `reconnect`. TCP would only delay them."""
        self.messages.isolated.add(node.node)

    def reconnect(self) -> None:
        self.messages.isolated.clear()

    # --- What nodes do

    def sent(self, message: Message) -> None:
        text = f"{self.clock.now_us}{message.source}{message.target}{type(message).__name__}{message.term}"
        self.digest = crc32(text.encode(), self.digest)

    def observe(self, node: SimulatedNode, effect: Observe) -> None:
        for event in effect.events:
            if isinstance(event, RoleChanged):
                self.trace(f"{node.node} is {event.role.value} in term {event.term}: {event.reason}")
                if event.role is Role.LEADER:
                    self.coverage.add("elections")
                elif node.record.is_leader:
                    self.coverage.add("leaders lost")
                if self.keeps_leader:
                    raise PropertyBroken(
                        "L4", f"nothing has failed, but {node.node} became {event.role.value}: {event.reason}"
                    )
            elif isinstance(event, StateDiverged):
                raise PropertyBroken("S15", f"{node.node} detects a state divergence by digest: {event}")
            elif isinstance(event, MembershipCommitted):
                self.coverage.add("membership changes")
                self.trace(
                    f"{node.node} commits membership {event.membership.voters} + {event.membership.voters_outgoing}"
                    f" learners {event.membership.learners}"
                )

    def application(self, machine: WatchedMachine, own_code: OwnCode) -> Application:
        """The state machine of a node, with the sessions that all nodes have."""
        seconds = _advancing_clock(self._applying, self._apply_seconds)
        return Application(machine, Failures("", seconds, logs=False), seconds, own_code, Sessions(self.session_limits))

    def trace(self, text: str) -> None:
        line = f"{self.clock.now_us / SECOND:11.6f} #{self.clock.events}  {text}"
        self.digest = crc32(line.encode(), self.digest)
        self.traced.append(line)
        if self.on_trace is not None:
            self.on_trace(line)

    def seconds(self, duration: float) -> None:
        """Let virtual time pass."""
        self.clock.run_until(self.clock.now_us + int(duration * SECOND))
