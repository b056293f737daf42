"""Every bounded history of three voters, on the real verification, comparison and repair.

A state is the outcome of each command, which is the code that has applied it. In one *run*, two or
three nodes start with the same code, catch up by log or snapshot, and exchange reports until they
have settled. Some then apply one more command, and all crash. Between runs a node may take a
snapshot, be wiped, or become corrupt. Raft, timing, message order and sampling are left out.
"""

from __future__ import annotations

from contextlib import contextmanager
from dataclasses import replace
from itertools import combinations, permutations, product
from types import SimpleNamespace
from typing import NamedTuple

from replog.config import ClusterConfig
from replog.errors import ReplayDiverged
from replog.replica.audit.comparison import Comparison
from replog.replica.audit.quarantine import StateRepair
from replog.replica.audit.replay import refusal
from replog.replica.audit.rules import may_replace
from replog.replica.audit.verification import PeerVerification
from replog.replica.messages import Point, StateReport
from replog.types import Member, Membership

NAMES = ("a", "b", "c")
CORRUPT = "corrupt"
_CONFIG = ClusterConfig()
_UNCONNECTED = SimpleNamespace(takes_part_in_audits=lambda _: None)
_CORE = SimpleNamespace(membership=Membership(voters=NAMES, members={name: Member(address="h:1") for name in NAMES}))


class Disk(NamedTuple):
    state: tuple[str, ...] = ("old",)
    snapshot_index: int = 1
    late_from: int = 0
    is_copy: bool = False
    outvoted_index: int = 0


class World(NamedTuple):
    acknowledged: tuple[str, ...] = ("old",)
    disks: tuple[Disk, ...] = (Disk(),) * 3
    faults: int = 0


class Process:
    """Stands in for the `Auditor`, and for its `AuditRecords`."""

    def __init__(self, name, disk, code):
        self.name, self.disk, self.code, self.state, self.is_up = name, disk, code, disk.state, True
        self.comparison = Comparison()
        self.repair = StateRepair(name, _CORE, self, disk.snapshot_index)
        self.trust = PeerVerification(
            name,
            _CONFIG,
            _CORE,
            self.repair,
            self,
            _UNCONNECTED,
            len(disk.state),
            may_change=True,
            on_refuted=lambda *_: None,
        )
        if set(disk.state[disk.snapshot_index :]) - {code}:
            self.trust.refuted_index = len(disk.state)
            self.trust.refute(refusal(1, 1, "it differs"), len(disk.state))

    def standing(self):
        return self.disk.late_from, self.disk.is_copy

    def store_standing(self, late_from, *, is_copy, syncs):
        self.disk = self.disk._replace(late_from=late_from, is_copy=is_copy)

    def copy_confirmed(self):
        pass

    def outvoted_index(self):
        return self.disk.outvoted_index

    def store_outvoted(self, index):
        self.disk = self.disk._replace(outvoted_index=index)

    @property
    def serves(self):
        return self.is_up and not (self.trust.is_held or self.repair.wrong_since)

    def catch_up(self, index):
        if len(self.state) < index and not self.repair.wrong_since:
            self.trust.applies_late(len(self.state) + 1, index)
            self.state += (self.code,) * (index - len(self.state))

    def point(self):
        trust = self.trust
        return Point(len(self.state), {"state": self.state}, trust.late_from, True, trust.doubt, trust.phase.has_served)

    def report(self):
        return StateReport(
            points=() if self.repair.wrong_since else (self.point(),),
            verified_index=len(self.state) * self.serves,
            late_from=self.trust.late_from,
            doubt=self.trust.doubt,
            refuted_index=self.trust.refuted_index,
            wanted_index=self.repair.wrong_since or 0,
        )

    def compare(self, source, point):
        self.comparison.add(source, point)
        if self.repair.wrong_since:
            return
        verdicts = self.comparison.differences(point.index, NAMES)
        if majority := self.comparison.majority(verdicts, NAMES):
            verdicts = []
            for name in majority.wrong:
                self.comparison.forget(name)
            if self.name in majority.wrong:
                self.disk = self.disk._replace(state=self.disk.state[: self.disk.snapshot_index])
                self.trust.outvoted(point.index, majority.right)
        undecided = [replace(each, right=()) if each.has_majority else each for each in verdicts]
        self.trust.compared(self.comparison.at(point.index), undecided)

    def copy(self, source, index):
        self.trust.before_copy(source.trust.late_from if source.trust.late_from <= index else 0)
        self.state = source.state[:index]
        self.disk = self.disk._replace(state=self.state, snapshot_index=index)
        self.comparison.forget(self.name)
        self.trust.restored(index)
        list(self.repair.restored(index))

    @contextmanager
    def running(self):
        try:
            yield
        except ReplayDiverged:
            self.is_up = False
        if self.serves:
            self.disk = self.disk._replace(state=self.state)


def _kept(world, disks):
    """The commands whose acknowledged outcome some intact state has."""
    states = [disk.state for disk in disks if CORRUPT not in disk.state]
    return {at for state in states for at, outcome in enumerate(state) if outcome == world.acknowledged[at]}


def _run(world, names, code, transfer):
    """The disks afterwards, and the nodes that serve."""
    before, index = dict(zip(NAMES, world.disks, strict=True)), len(world.acknowledged)
    nodes = {name: Process(name, before[name], code) for name in names}
    excused = set()  # by the documented limits
    if transfer:
        source, target = (nodes[name] for name in transfer)
        if may_replace(source.trust.late_from, target.trust.refuted_index):
            is_reported = not may_replace(source.trust.late_from, len(target.state))
            excused |= {target.name} if is_reported or CORRUPT in source.state else set()
            target.copy(source, source.disk.snapshot_index)
    for node in nodes.values():
        node.catch_up(index)
    reports, now = {}, 0
    for _ in range(20):
        earlier, reports = reports, {name: node.report() for name, node in nodes.items() if node.is_up}
        if reports == earlier:
            if all(each.verified_index for each in reports.values()) or now > 2 * 10**6:
                break
            now += 10**6  # every wait expires
        for node in map(nodes.get, reports):
            node.trust.now_ticks = now
            with node.running():
                _exchange(node, reports)
                donors = [nodes[name] for name in node.repair.donors if name in nodes and nodes[name].serves]
                if node.repair.wrong_since and donors:
                    excused |= {node.name} if node.trust.error and CORRUPT in donors[0].state else set()
                    node.copy(donors[0], index)
    else:
        raise AssertionError("the nodes never settle")
    after = before | {name: node.disk for name, node in nodes.items()}
    protected = _kept(world, [disk for name, disk in before.items() if name not in excused])
    assert protected <= _kept(world, after.values()), "the last correct state was overwritten"
    if {*world.acknowledged, *(each for disk in world.disks for each in disk.state)} == {code}:
        assert all(node.serves for node in nodes.values()), "a healthy node does not serve"
        is_settled = not any(node.trust.late_from or node.trust.doubt for node in nodes.values())
        assert is_settled or names != NAMES, "a healthy node stays in doubt"
    return after, [name for name, node in nodes.items() if node.serves]


def _exchange(node, reports):
    for name, report in reports.items():
        if name != node.name:
            node.trust.receive(name, report)
    for name, report in reports.items():
        for point in report.points:
            node.compare(name, point)
        if report.wanted_index:
            node.comparison.forget(name)
    node.trust.tick()


def _steps(world, commands, faults):
    """Yields each step's description, and the log, the disks and the number of faults after it."""
    disks, log = dict(zip(NAMES, world.disks, strict=True)), world.acknowledged
    for name, disk in disks.items():
        stored = disk._replace(snapshot_index=len(disk.state))
        yield ("snapshot", name), log, disks | {name: stored}, world.faults
        if world.faults < faults:
            yield ("wipe", name), log, disks | {name: Disk((), 0)}, world.faults + 1
            if disk.state and not any(CORRUPT in each.state for each in world.disks):
                corrupt = stored._replace(state=(CORRUPT, *disk.state[1:]))
                yield ("corrupt", name), log, disks | {name: corrupt}, world.faults + 1
    for names, code in product((*combinations(NAMES, 2), NAMES), ("old", "new")):
        lagging = [(a, b) for a, b in permutations(names, 2) if disks[a].snapshot_index > len(disks[b].state)]
        for transfer in (None, *lagging):
            step = names, code, transfer
            try:
                after, serving = _run(world, *step)
            except AssertionError as error:
                error.add_note(f"in the run {step} of {world}")
                raise
            yield step, log, after, world.faults
            if len(log) <= commands and len(serving) > 1:
                for some in (each for count in (1, 2, 3) for each in combinations(serving, count)):
                    applied = {name: after[name]._replace(state=(*after[name].state, code)) for name in some}
                    yield (*step, "applied by", some), (*log, code), after | applied, world.faults


def explore(*, commands, faults, depth=None):
    """Returns the number of worlds. Nodes are sorted after each step, since they are symmetric."""
    paths, queue = {World(): ()}, [World()]
    for world in queue:
        if len(paths[world]) == depth:
            break
        try:
            for step, log, disks, count in _steps(world, commands, faults):
                if (found := World(log, tuple(sorted(disks.values())), count)) not in paths:
                    paths[found] = (*paths[world], step)
                    queue.append(found)
        except AssertionError as error:
            error.add_note(f"after {paths[world]}")
            raise
    return len(paths)
