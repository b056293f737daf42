"""Runs steps on a `VirtualCluster`, with a round of clients after each, and informs the oracle."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from random import Random
from tempfile import TemporaryDirectory
from unittest.mock import patch

from replog import Node
from replog.backup.archive import ArchiveWriter
from replog.backup.location import parse_location
from replog.backup.store import open_store
from replog.cluster_version import VERSION_4
from replog.config import NodeConfig
from replog.errors import ReplogError
from replog.raft.rules.membership import AddLearner, RemoveNode, UpdateMember
from replog.restore.plan import RestorePlan, plan_restore, restore_node
from replog.storage import hard_state
from replog.storage.new_cluster import make_new_cluster
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing.disks.virtual import VirtualDisk
from replog.testing.shell.loop import VirtualLoop
from replog.testing.shell.running import Steps
from tests.simulation.sequences.machines import STORAGE, Cluster, Copies, file_number, files_of, image_of
from tests.simulation.sequences.oracle import (
    Command,
    History,
    Memory,
    Oracle,
    View,
    Violation,
    extends,
    last_command,
    mark,
)
from tests.simulation.sequences.steps import Step, subsets

ROUND_SECONDS = 7.0
"""Time for a majority to found a cluster without the rest, or for a redial after a partition."""
HEAL_SECONDS = 30.0
_PROBE_SECONDS = 0.5
_IDLE_SECONDS = 0.7
"""After the last write of a round, for the nodes to record how far they have applied their logs."""
_POLL_SECONDS = 0.2
_FIRST_ENTRY_OFFSET = 40
_STRANDED = 40
"""More entries than the next rounds write, so that such a log stays the longest."""
_SPARE_IDS = 12
"""For the nodes that replace members."""
_COPIES_MAX = 6
_COPYING = ("clone", "copy", "drill", "recover-copy", "new-cluster", "join-copy")
_REPLACING = ("replace", "replace-id", "replace-address", "replace-both", "overlap", "overlap-id")
_NEED_AN_OPERATOR = {"replaced", "too early to repair"}
_CORRUPTION = frozenset({"corrupt", "lost its end"})
_OUTDATED = frozenset({"went back", "lost its end"})
_ADVICE_TO_RECOVER = ("run `replog recover DATA_DIR` on the node with the newest log", "no answer from")
"""A node that repairs its log only names the silent member. The manual then says to recover."""
_WRITE = re.compile(rb"<(w\d+)>")


class NoEffect(Exception):
    """The step was refused, or changes nothing."""


class Undecidable(Exception):
    """No node can tell which processes are the real members. The argument names the exception."""


@dataclass(frozen=True, slots=True)
class Image:
    disk: VirtualDisk
    writes: frozenset[str]
    memory: Memory
    starts: int
    corruption: frozenset[str]


@contextmanager
def founded(size: int, seed: int, log: Callable[[str], None] | None = None) -> Iterator[World]:
    """A cluster that has acknowledged writes before and after its backup."""
    with TemporaryDirectory() as folder:
        # A backup takes a snapshot. It comes from an identical run, so that all disks stay alike.
        with _running(size, seed) as twin:
            twin.run(_back_up(twin.cluster.nodes["n1"], f"{folder}/backup"))
        with _running(size, seed) as world:
            assert world.oracle.tips == twin.oracle.tips, "the simulation is not deterministic"
            world.backup = plan_restore(f"{folder}/backup"), world.oracle.tips[0]
            world.log = log
            world.run(world.round())
            yield world


@contextmanager
def _running(size: int, seed: int) -> Iterator[World]:
    loop, chance = VirtualLoop(seed), Random(f"secrets {seed}")
    loop.callbacks_max = 20_000
    steps = Steps(loop)

    async def found() -> World:
        world = World(size, steps)
        await world.found()
        return world

    with ExitStack() as stack:
        stack.enter_context(patch("random._urandom", chance.randbytes))  # the source of `secrets`
        stack.enter_context(patch("replog.storage.quorum_recovery.time_ns", lambda: _floor(loop.time()) * 1000))
        stack.enter_context(patch("replog.service.on_sigterm.stop_on_sigterm"))  # it disables a node in a fork
        stack.enter_context(patch("replog.storage.hard_state.file_number", file_number))
        stack.callback(logging.disable, logging.root.manager.disable)
        logging.disable()
        stack.callback(steps.end)
        world = steps.run(found(), HEAL_SECONDS)
        try:
            yield world
        finally:
            world.run(world.kill_all())


async def _back_up(node: Node, path: str) -> None:
    """As `Node.create_backup`, but without its thread."""
    async with node._exporter.export(fresh=False) as export:
        writer = ArchiveWriter(open_store(parse_location("backup", path)).upload("", replace=False), export.manifest)
        writer.begin()
        async for block in export.blocks:
            writer.add(block.data)
        writer.commit()


def _floor(seconds: float) -> int:
    return int((1.8e9 + seconds) * 1e6)


class World:
    def __init__(self, size: int, steps: Steps) -> None:
        self.cluster = cluster = Cluster(max(3, size + 1) + _SPARE_IDS)
        cluster.initial = dict.fromkeys(cluster.names[:size], cluster.names[:size])
        self.copies = Copies(cluster)
        self.oracle = Oracle(cluster.names)
        self.backup: tuple[RestorePlan, History] | None = None
        self.log: Callable[[str], None] | None = None
        self.operator_steps: set[str] = set()
        """What an operator had to do at the end, and why."""
        self._steps = steps
        self._now = steps.loop.time
        self._chance = Random(f"world {steps.loop.seed}")
        self._members = set(cluster.initial)
        """The voters that the operator wants."""
        self._faults: dict[str, set[str]] = {name: set() for name in cluster.names}
        """By node: what its disk has suffered since it last served as a voter."""
        self._side: frozenset[str] = frozenset()
        self._images: dict[str, list[Image]] = {name: [] for name in cluster.names}
        self._starts = dict.fromkeys(cluster.names, 0)
        self._refusals: dict[str, str] = {}
        """By node: the error with which its process has ended."""
        self._past: dict[str, tuple[Hashable, ...]] = {name: (name in self._members,) for name in cluster.names}
        """By node: the steps that it was part of, and its roles. Equal ones are symmetric."""
        self._command_floors: list[int] = []
        self._serving: dict[str, History] = {}
        self._is_in_doubt = False
        """A membership change may or may not have been committed."""
        self._branches = 1
        self._writes = 0
        self._spare = list(cluster.names[-_SPARE_IDS:])
        self._growable = set(cluster.names[:-_SPARE_IDS])
        self._seeded: set[str] = set()
        """The nodes that start with the members' addresses as their seeds."""
        self._copied: dict[str, Memory] = {}
        """By copy that could take its original's place: what its disk knew at first."""
        self._first_ends: dict[str, tuple[int, int]] = {}
        """By copy: the term and the index at which its log ended when it first started."""
        self._has_copy_taken_part = False
        """A copy and a real member have replicated the same entries."""
        self._drilled: set[str] = set()
        """The copies whose seeds name only copies. A working majority must not admit them."""
        self._absent: set[str] = set()
        """The nodes that this step has stopped, even if it has started them again."""
        self._unreached: set[str] = set()
        """The nodes that have moved, until a leader has recorded that. No member can know where
        they are, so an identical copy at a third address has the same claim to their place.
        """
        run_keys = Random(f"runs {steps.loop.seed}")  # shared, so that a clone draws other keys
        for disk in cluster.disks.values():
            disk.run_keys = run_keys

    def run(self, work):
        return self._steps.run(work, 10 * HEAL_SECONDS)

    async def found(self) -> None:
        await self._start(self._members)
        leader = await self.cluster.leader()
        await asyncio.sleep(_IDLE_SECONDS)
        if leader != "n1":
            await self.cluster.nodes[leader].transfer_leadership("n1")
        await self.round()

    async def kill_all(self) -> None:
        self._kill(self.cluster.names)
        for name in list(self.copies.nodes):
            self.copies.kill(name)

    # -- steps ------------------------------------------------------------------------------------

    def choices(self, kinds: Iterable[str]) -> list[Step]:
        """The next steps, up to symmetry. A step is left out if it is known to spare a node."""
        cluster = self.cluster
        used, running = set(cluster.initial), set(cluster.nodes)
        with_log = {name for name in used if self._last_write(name)}
        has_leader = bool(self._serving.keys() & self._members)
        candidates = {
            "crash": running,
            "reboot": running,
            "start": used - running - self._refusals.keys(),
            "wipe": used,
            "rollback": {name for name in used if self._older_images(name)},
            "rewind": {name for name in used if len(self._older_images(name)) > 1},
            "truncate": with_log,
            "corrupt": with_log,
            "shorten": with_log,
            "flip": with_log,
            "snapshot": set(self._serving),
            "strand": set(cluster.leaders()) if len(used) > 1 else (),
            "partition": used - {min(used)},
            "grow": self._growable - self._members if has_leader else (),
            "shrink": self._members if has_leader else (),
            "restore": self._members,
            "recover": {name for name in used if self._copies(name)},
            "readdress": self._members,
            "move": self._members & with_log,
        }
        if len(self.copies.names) < _COPIES_MAX:
            candidates |= dict.fromkeys(_COPYING, self._members & with_log)
            candidates["join-copy"] = {*self._members, self._spare[-1]} if self.copies.nodes else ()
        if len(self._members) >= 3 and len(self._spare) > len(self._members) + 1 and self._majority():
            candidates |= dict.fromkeys(_REPLACING, self._members)
        if len(self._spare) > len(self._members) + 1 and self._majority() == self._members:
            candidates["blue-green"] = self._members
        steps = [Step("heal")] if self._side else []
        for kind in kinds:
            for nodes in subsets({name: self._past[name] for name in sorted(candidates.get(kind, ()))}):
                is_same_partition = kind == "partition" and {*nodes} == self._side
                if not is_same_partition and not (kind == "shrink" and {*nodes} == self._members):
                    steps.append(Step(kind, nodes))
        return steps

    async def step(self, step: Step) -> None:
        """Raises `NoEffect` or `Violation`."""
        self.say(f"{step}")
        await asyncio.sleep(self._chance.random() * _POLL_SECONDS)
        self._absent.clear()
        for name in self._past:
            self._past[name] += (name in step.nodes,)
        if step.kind in _COPYING:
            await self._run_copies(step)
        elif step.kind in _REPLACING:
            for name in step.nodes:
                await self._replace(name, step.kind)
        elif step.kind == "blue-green":
            await self._hand_over(step.nodes)
        else:
            restarted = await self._inject(step)
            self._begin()
            await self._start(restarted)
            if step.kind in ("grow", "shrink"):
                await self._change_members(step)
            await self._clients(ROUND_SECONDS)
        await self._check_available()

    async def finish(self) -> bool:
        """Start every node and heal the network. Returns whether the cluster had to heal."""
        self.say("the end: start every node, and heal")
        down = self.cluster.initial.keys() - self.cluster.nodes.keys() - self._refusals.keys()
        displaced = self._copied.keys() - self.copies.nodes.keys()
        # If a partition leaves no majority, each side is absent for the other.
        self._absent = set(down | (self._members if self._side and not self._majority() else self._side))
        if down or displaced or self._side:
            self._partition(())
            self._begin()
            await self._start(down)
            await self._start_copies(displaced)
            await self._clients(ROUND_SECONDS)
            await self._check_available()
        why = self._why_it_can_heal()
        if why and any(self._faults[name] or name not in self._serving for name in self._members):
            await self._heal(why)
        if self._majority():
            self.say(f"the end: {self._spare[0]} joins")
            await self._join(self._spare.pop(0))
        return bool(why)

    async def _inject(self, step: Step) -> Iterable[str]:
        """Returns the nodes to start."""
        kind, names = step
        match kind:
            case "crash":
                self._kill(names)
                return ()
            case "partition" | "heal":
                self._partition(names)
                return ()
            case "strand":
                self._partition(names)
                # Empty commands leave the history as it is, whether or not they are committed.
                proposals = (self.cluster.nodes[name].propose(b"", timeout=0.05) for name in names * _STRANDED)
                await asyncio.gather(*proposals, return_exceptions=True)
                return ()
            case "snapshot":
                for name in names:
                    await self.cluster.nodes[name].take_snapshot()
                return ()
            case "shrink":
                return ()
            case "reboot":
                if not self.cluster.nodes.keys() >= {*names}:
                    raise NoEffect
                await self.cluster.stop(*names)
                self._absent.update(names)
                return names
        self._kill(names)
        if kind == "restore":
            self._restore(names)
        elif kind != "start":
            for name in names:
                getattr(self, f"_{kind}")(name)
                await asyncio.sleep(0.001)  # each recovery has its own time
        return names

    def _kill(self, names: Iterable[str]) -> None:
        for name in names:
            if name in self.cluster.nodes:
                self.cluster.kill(name)
                self._absent.add(name)

    async def _start(self, names: Iterable[str]) -> None:
        for name in self._chance.sample(sorted(names), k=len([*names])):
            self._starts[name] += 1
            self._refusals.pop(name, None)
            self.cluster.seeds.pop(name, None)
            if name in self._seeded:
                self.cluster.seeds[name] = tuple(self.cluster.members_at(sorted(self._members)).values())
            try:
                await self.cluster.start(name)
            except ReplogError as error:
                self._refusals[name] = f"{type(error).__name__}: {error}"
            await asyncio.sleep(self._chance.random() * 0.02)  # so that their ticks do not coincide

    def _partition(self, names: Iterable[str]) -> None:
        self._side = frozenset(names)
        self.cluster.partition(self._side)

    def _wipe(self, name: str) -> None:
        self.cluster.disks[name].wipe()
        self._faults[name].add("forgot")
        self.oracle.forget(name, Memory())

    def _grow(self, name: str) -> None:
        if name in self.cluster.initial:
            self._wipe(name)
        self._faults[name].add("new")
        self.cluster.initial[name] = ()
        self._seeded.discard(name)

    def _readdress(self, name: str) -> None:
        self.cluster.addresses[name] = self.cluster.new_address()
        self._unreached.add(name)
        self._seeded |= self._members
        self._partition(self._side)

    def _move(self, name: str) -> None:
        self._readdress(name)
        self.cluster.disks[name] = files_of(self.cluster.disks[name])
        self._faults[name].add("copied")

    def _older_images(self, name: str) -> list[Image]:
        """For each other set of writes that the disk has had, its latest image."""
        by_writes = {image.writes: image for image in self._images[name]}
        now = self._copies(name)
        return [image for writes, image in by_writes.items() if writes and writes != now]

    def _rollback(self, name: str, position: int = -1) -> None:
        if not (older := self._older_images(name)):
            raise NoEffect
        images, image = self._images[name], older[position]
        del images[images.index(image) :]
        self.cluster.disks[name] = image.disk
        self._faults[name] |= image.corruption | {"went back"}
        self._faults[name].add("forgot" if self._is_current(image.memory) else "replaced")
        self.oracle.forget(name, image.memory)

    def _rewind(self, name: str) -> None:
        self._rollback(name, 0)

    def _segments(self, name: str) -> dict[str, bytes]:
        return {path: data for path, data in self.cluster.disks[name].files().items() if path.endswith(".wal")}

    def _last_write(self, name: str) -> tuple[str, int] | None:
        """The segment and offset of the last write in the log that the node has served."""
        segments = self._segments(name)
        for write in reversed(self.oracle.memories[name].served):
            for path, data in segments.items():
                if (offset := data.find(f"<{write}>".encode())) >= 0:
                    return path, offset
        return None

    def _to_damage(self, name: str, fault: str) -> tuple[str, int]:
        if (found := self._last_write(name)) is None:
            raise NoEffect
        self._faults[name].add(fault)
        # A node has the first version until it has logged the leader's raise.
        if hard_state.load(self.cluster.disks[name], "data").cluster_version < VERSION_4:
            self._faults[name].add("too early to repair")
        return found

    def _truncate(self, name: str) -> None:
        before = self._copies(name)
        self._shorten(name)
        self.oracle.cut_off(name, before - self._copies(name))
        with suppress(FileNotFoundError):  # this hint is written only when the node is idle
            self.cluster.disks[name].remove("data/applied")

    def _shorten(self, name: str) -> None:
        path, offset = self._to_damage(name, "lost its end")
        with closing(self.cluster.disks[name].open(path, writable=True)) as file:
            file.truncate(offset)
            file.sync()

    def _flip(self, name: str) -> None:
        self.cluster.disks[name].flip_bits(*self._to_damage(name, "lost its end"), 1)

    def _corrupt(self, name: str) -> None:
        self._to_damage(name, "corrupt")
        self.cluster.disks[name].flip_bits(min(self._segments(name)), _FIRST_ENTRY_OFFSET, 1)

    def _restore(self, names: tuple[str, ...]) -> None:
        plan, history = self.backup
        self._command(Command("restore", "", frozenset(history)), names, history)
        config = self.cluster.config_with(sorted(self._members))
        for name in names:
            node = NodeConfig(node_id=name, data_dir="data", **STORAGE)
            restore_node(plan, config, node, force=True, filesystem=self.cluster.disks[name])
            self.cluster.initial[name] = tuple(config.initial_members)
            self._seeded.discard(name)

    def _recover(self, name: str) -> None:
        disk, served = self.cluster.disks[name], self.oracle.memories[name].served
        try:
            plan = plan_lost_quorum_recovery("data", address=self.cluster.addresses[name], fs=disk)
            execute_lost_quorum_recovery(plan, fs=disk)
        except ReplogError as error:
            raise NoEffect(str(error)) from error
        kept = () if self._faults[name] & _CORRUPTION else served  # the plan names what it gives up
        self._command(Command("recover", name, frozenset(kept)), [name], kept)
        self._members = {name}

    def _command(self, command: Command, names: Iterable[str], history: History) -> None:
        self._command_floors.append(_floor(self._now()))
        self.oracle.command(command, names, history)
        for name, faults in self._faults.items():
            self._faults[name] = set() if name in names else faults | {"replaced"}
        self._is_in_doubt = False

    async def _change_members(self, step: Step) -> None:
        """Change one member at a time, as an operator does."""
        for name in step.nodes:
            is_added = step.kind == "grow"
            change = AddLearner(node=name, address=self.cluster.addresses[name]) if is_added else RemoveNode(node=name)
            for _ in range(int(ROUND_SECONDS / _POLL_SECONDS)):
                if await self._try_change(change):
                    break
                await asyncio.sleep(_POLL_SECONDS)
            else:
                self._is_in_doubt = True
                return
            self._members = self._members | {name} if is_added else self._members - {name}
            self._seeded.discard(name)

    async def _try_change(self, change: AddLearner | RemoveNode | UpdateMember) -> bool:
        with suppress(ReplogError):
            for leader in sorted(self._members.intersection(self.cluster.leaders())):
                node = self.cluster.nodes[leader]
                if leader == change.node:
                    await node.transfer_leadership(timeout=ROUND_SECONDS)
                    return False
                await node.change_membership([change], timeout=ROUND_SECONDS)
                return True
        return False

    # -- copies -----------------------------------------------------------------------------------

    async def _run_copies(self, step: Step) -> None:
        """Start copies beside the real members, which must not notice any difference."""
        copies = self.copies
        seeds = tuple(copies.addresses[name] for name in copies.nodes)
        names = [self._add_copy(node, step.kind) for node in step.nodes]
        if step.kind == "drill":
            seeds = tuple(copies.addresses[name] for name in names)
            self._drilled.update(names)
            await self.round()
        if step.kind in ("drill", "join-copy"):
            copies.seeds.update(dict.fromkeys(names, seeds))
        before = self._standing(self._majority() & self._serving.keys())
        self._begin()
        await self._start_copies(names)
        await asyncio.sleep(ROUND_SECONDS)  # without writes, a clone's log stays as new as any
        # Empty commands give the copies writes of their own, and leave any history as it is.
        await asyncio.gather(
            *(node.propose(b"", timeout=_PROBE_SECONDS) for node in copies.nodes.values()), return_exceptions=True
        )
        await self._clients(ROUND_SECONDS)
        if before.keys() == self._members and (after := self._standing(before)) != before:
            await self._check_available()
            raise Violation("disturbed by a copy", f"terms and incarnations were {before}, and are {after}")

    def _add_copy(self, node: str, kind: str) -> str:
        disk = (files_of if kind == "copy" else image_of)(self.cluster.disks[node])
        name = self.copies.add(node, disk)
        if kind in ("recover-copy", "new-cluster"):
            try:
                plan = plan_lost_quorum_recovery("data", address=self.copies.addresses[name], fs=disk)
                (make_new_cluster if kind == "new-cluster" else execute_lost_quorum_recovery)(plan, fs=disk)
            except ReplogError as error:
                raise NoEffect(str(error)) from error
        elif kind == "join-copy":
            disk.wipe()
            self._copied[name] = Memory()
        else:
            self._copied[name] = self.oracle.memories[node]
        return name

    async def _start_copies(self, names: Iterable[str]) -> None:
        for name in sorted(names):
            with suppress(ReplogError):
                await self.copies.start(name)
                replica = self.copies.nodes[name]._group.started().replica
                self._first_ends.setdefault(name, (replica.log.timeline.last_term, replica.core.last_index))
            await asyncio.sleep(self._chance.random() * 0.02)

    def _standing(self, names: Iterable[str]) -> dict[str, tuple[int, int]]:
        statuses = {name: self.cluster.nodes[name].status() for name in sorted(self.cluster.nodes.keys() & {*names})}
        return {name: (status.term, status.incarnation) for name, status in statuses.items()}

    def _follow_admitted_copies(self) -> bool:
        """A copy that is admitted in the absence of its original is the real member from then on.

        Returns whether there was one.
        """
        cluster, copies, majority = self.cluster, self.copies, self._majority()
        serving = [cluster.nodes[name].status() for name in sorted(self._serving.keys() & cluster.nodes.keys())]
        admitted = [
            name
            for name, node in copies.ids.items()
            for status in serving[:1]
            if node in status.membership.members and status.membership.members[node].address == copies.addresses[name]
        ]
        self._unreached -= {
            node
            for status in serving
            for node, member in status.membership.members.items()
            if member.address == cluster.addresses.get(node)
        }
        for name in admitted:
            node = copies.ids[name]
            if name in self._drilled and majority and not self._absent & majority:
                raise Violation("copy admitted", f"{name} has taken the place of {node}, although its seeds are copies")
            if node in majority - self._absent - self._unreached:
                raise Violation("copy admitted", f"{name} has taken the place of {node}, which is up")
            if node not in self._members or name not in copies.nodes:
                self._is_in_doubt = True  # a copy has referred an empty node to the real leader
                return False
            self.say(f"    {name} has taken the place of {node}")
            former = self.oracle.memories[node]
            copies.exchange(name)
            self._drilled.clear()  # their seeds may now lead to a member
            self.oracle.forget(node, self._copied.get(name, Memory()))
            self._copied[name] = former
            self._faults[node].add("forgot")
            self._refusals.pop(node, None)
            self._seeded |= self._members
            self._partition(self._side - {node} if serving[0].node_id not in self._side else self._side | {node})
        return bool(admitted)

    # -- replacements -----------------------------------------------------------------------------

    async def _replace(self, old: str, kind: str) -> None:
        """As an autoscaling group does: with no command, it waits for the new node to be ready."""
        cluster, others = self.cluster, self._majority() - {old}
        if old not in self._members or 2 * len(others) <= len(self._members):
            raise NoEffect
        new = old if kind.endswith(("-id", "-both")) else self._spare.pop(0)
        if kind == "overlap":
            await self._join(new)
        elif kind == "overlap-id":
            early = self._add_copy(old, "join-copy")
            self.copies.seeds[early] = tuple(cluster.members_at(sorted(self._members)).values())
            await self._start_copies([early])
            await asyncio.sleep(ROUND_SECONDS)
        self._kill([old])
        self._wipe(old)
        address, cluster.addresses[old] = cluster.addresses[old], cluster.new_address()
        if kind == "overlap-id":
            self.copies.exchange(early)
            del self._copied[early]
        elif new != old:
            del cluster.initial[old]
            self._members.discard(old)
            self._growable.discard(old)
        if kind == "overlap":
            await self._await_demotion(old, new)
        else:
            if kind.endswith(("-address", "-both")):
                cluster.addresses[new] = address
            await self._join(new, beside=min(others))

    async def _hand_over(self, olds: tuple[str, ...]) -> None:
        """Replace members by standbys, which must get their votes before the members exit."""
        cluster, before = self.cluster, {*self._members}
        if self._majority() != before or not before.issuperset(olds):
            raise NoEffect
        news = [self._spare.pop(0) for _ in olds]
        self._partition(self._side | {*news} if min(before) in self._side else self._side)
        self._seeded |= before | {*news}
        for name in news:
            cluster.initial[name], cluster.sizes[name], self._faults[name] = (), len(before), {"new"}
        await self._start(news)
        cluster.sizes.clear()  # an empty node with a size could found a cluster in a later step
        deadline = self._now() + HEAL_SECONDS
        while unready := [name for name in news if self._reason(name)]:
            if self._now() > deadline:
                raise Violation("cannot add a node", f"{unready[0]} says: {self._reason(unready[0])}")
            await asyncio.sleep(_POLL_SECONDS)
        await self.round()
        if early := [name for name in news if self._is_voter(name)]:
            raise Violation("surplus voter", f"{early[0]} votes, although the cluster has its stated size")
        await cluster.stop(*olds)
        self._members = before - {*olds} | {*news}
        for name in olds:
            self._wipe(name)
            cluster.addresses[name] = cluster.new_address()
            del cluster.initial[name]
            self._growable.discard(name)
        await self.round()
        for name in news:
            if not self._is_voter(name):
                raise Violation("dead voter", f"{name} has no vote, although {' '.join(olds)} have stopped")

    async def _await_demotion(self, old: str, new: str) -> None:
        """Until then the cluster has four voters, and tolerates no further failure."""
        deadline = self._now() + HEAL_SECONDS
        while old in (membership := self.cluster.nodes[new].status().membership).all_voters or membership.is_joint:
            if self._now() > deadline:
                raise Violation("dead voter", f"{old} is still a voter, although {new} has taken its place")
            await asyncio.sleep(_POLL_SECONDS)
        await self.round()

    async def _join(self, name: str, beside: str = "") -> None:
        """Start an empty node with seeds, on the side of a member. It must become a voter."""
        beside = beside or min(self._majority())
        self._partition(self._side | {name} if beside in self._side else self._side - {name})
        self.cluster.initial[name] = ()
        self._faults[name] = {"new"}
        self._members.add(name)
        self._seeded |= self._members
        self._begin()
        await self._start({name} - self.cluster.nodes.keys())
        await self._clients(HEAL_SECONDS, {name})
        if not (self._is_in_doubt or (name in self._serving and self._is_voter(name))):
            raise Violation("cannot add a node", f"{name} says: {self._reason(name) or 'it is no voter'}")

    # -- clients ----------------------------------------------------------------------------------

    async def round(self) -> None:
        self._begin()
        await self._clients(ROUND_SECONDS)

    def _begin(self) -> None:
        self.oracle.begin(self._now(), self._side, self._all_copies())

    async def _clients(self, seconds: float, awaited: set[str] | None = None) -> None:
        """Use every node as early as it serves, and again when the cluster has settled."""
        cluster, deadline = self.cluster, self._now() + seconds
        self._serving = {}
        self._update_views()
        clients = {name: asyncio.create_task(self._early_client(name, deadline)) for name in cluster.nodes}
        while self._now() < deadline and not self._is_whole(awaited or cluster.nodes.keys()):
            await asyncio.sleep(_POLL_SECONDS)
        for client in clients.values():
            client.cancel()
        for result in await asyncio.gather(*clients.values(), return_exceptions=True):
            if isinstance(result, Exception):
                raise result
        self._end_failed_nodes()
        self._serving = {}
        for command in (True, False):
            requests = (self._request(name, _PROBE_SECONDS, writes=command, is_settled=True) for name in cluster.nodes)
            await asyncio.gather(*requests)
        await asyncio.sleep(_IDLE_SECONDS if self._serving else 0)
        await self._end_round()
        if self._follow_admitted_copies():
            await self.round()

    async def _early_client(self, name: str, deadline: float) -> None:
        async def repeat(*, writes: bool) -> None:
            while not await self._request(name, deadline - self._now() + 1, writes=writes, is_settled=False):
                await asyncio.sleep(_POLL_SECONDS)

        await repeat(writes=False)
        await repeat(writes=True)

    async def _request(self, name: str, seconds: float, *, writes: bool, is_settled: bool) -> bool:
        node, earlier = self.cluster.nodes[name], self.oracle.tips
        try:
            if writes:
                self._writes += 1
                response = await node.propose(b"<w%d>" % self._writes, timeout=seconds)
            else:
                response = await node.query(b"", timeout=seconds)
        except ReplogError:
            return False
        history = tuple(map(self._element, re.findall(r"<(\w+)>", response.decode())))
        if not all(extends(history, tip) for tip in earlier):
            self._update_views()
            if self._has_copy_taken_part and not self._majority():
                raise Undecidable("a copy stood in")
        self.oracle.served(name, history, earlier, self._now(), is_settled=is_settled, is_local=not writes)
        if writes != is_settled:  # the second of the two requests
            self._serving[name] = history
        return True

    def _element(self, text: str) -> str:
        return text if text.startswith("w") else mark(sum(floor <= int(text) for floor in self._command_floors))

    def _update_views(self) -> None:
        views = self.oracle.scene.views
        views.clear()
        for name, node in self.cluster.nodes.items():
            status = node.status()
            conflicts = frozenset(each.node for each in status.history_conflicts)
            views[name] = View(frozenset(status.membership.members), frozenset(status.membership.voters), conflicts)
        self._has_copy_taken_part |= any(map(self._shares_new_entry, self.copies.nodes))

    def _shares_new_entry(self, copy: str) -> bool:
        """Whether a copy has appended an entry of a term that a real node has in its log too.

        The nonce tells that term from one of the same number that the copies began by themselves.
        """
        replica = self.copies.nodes[copy]._group.started().replica
        last = replica.log.timeline.last_term, replica.core.last_index
        if last == self._first_ends.get(copy) or not (nonce := replica.nonce_of(last[0])):
            return False
        return any(node._group.started().replica.nonce_of(last[0]) == nonce for node in self.cluster.nodes.values())

    def _is_whole(self, names: Iterable[str]) -> bool:
        """Whether these nodes serve one history as voters, so that waiting changes nothing."""
        if not all(name in self._serving and self._is_voter(name) for name in names):
            return False
        longest = max(self._serving.values(), key=len, default=())
        is_one = all(extends(longest, history) for history in self._serving.values())
        return is_one and (len(self.oracle.tips) == 1 or self._serving.keys() >= self.cluster.initial.keys())

    def _is_voter(self, name: str) -> bool:
        status = self.cluster.nodes[name].status()
        membership = status.membership
        is_recorded = name in membership.voters and membership.members[name].incarnation == status.incarnation
        return is_recorded and not status.corruption

    def _end_failed_nodes(self) -> None:
        for name, node in list(self.cluster.nodes.items()):
            if node.failure is not None:
                if not isinstance(node.failure, ReplogError):
                    raise Violation("internal error", f"{name} failed with {node.failure!r}")
                self._refusals[name] = f"{type(node.failure).__name__}: {node.failure}"
                self.cluster.kill(name)
        for context in self._steps.loop.unhandled:
            raise Violation("internal error", f"{context.get('message')}: {context.get('exception')!r}")

    async def _end_round(self) -> None:
        self._end_failed_nodes()
        self._update_views()
        copies = self._all_copies()
        await self.describe()
        self.oracle.end(copies)
        for name in self.cluster.nodes.keys() - self._serving.keys():
            self.oracle.refused(name, self._reason(name), self._serving.values())
        self._follow_newest_branch()
        for name, disk in self.cluster.disks.items():
            node, memory = self.cluster.nodes.get(name), self.oracle.memories[name]
            if name in self._serving and self._is_voter(name) and self._is_current(memory):
                self._faults[name].clear()
            self._past[name] += (node is not None and node.is_leader, name in self._serving)
            if node is not None:
                image, corruption = image_of(disk), _CORRUPTION & self._faults[name]
                self._images[name].append(Image(image, copies[name], memory, self._starts[name], corruption))

    def _follow_newest_branch(self) -> None:
        """A branch that has forgotten writes has also forgotten changes of the membership."""
        for name in self._serving if len(self.oracle.tips) > self._branches else ():
            if self._is_current(self.oracle.memories[name]):
                self._members = set(self.oracle.scene.views[name].members)
        self._branches = len(self.oracle.tips)

    def _is_current(self, memory: Memory) -> bool:
        """Whether the data is of the history that began last."""
        return memory.command == len(self.oracle.commands) and extends(self.oracle.newest(), memory.served)

    def _copies(self, name: str) -> frozenset[str]:
        files = self.cluster.disks[name].inodes.values()
        return frozenset(write.decode() for file in files for write in _WRITE.findall(file.content))

    def _all_copies(self) -> dict[str, frozenset[str]]:
        return {name: self._copies(name) for name in self.cluster.names}

    # -- liveness ---------------------------------------------------------------------------------

    def _majority(self) -> set[str]:
        """The members that are intact, up and connected, if they are a majority; otherwise none."""
        members, faults = self._members, self._faults
        if self._is_in_doubt or self.oracle.has_branched or any(faults[name] & _NEED_AN_OPERATOR for name in members):
            return set()
        intact = {name for name in members if name in self.cluster.nodes and not faults[name]}
        return next(
            (side for side in (intact & self._side, intact - self._side) if 2 * len(side) > len(members)), set()
        )

    async def _check_available(self) -> None:
        """Every member of an intact and connected majority serves."""
        majority = self._majority()
        fenced = {
            name for name in self._members & self.cluster.nodes.keys() if self.cluster.nodes[name].status().fenced
        }
        if self.copies.names and fenced:
            witnesses = {word for name in fenced for word in re.findall(r"\w+", self._reason(name))}
            # Once the history has branched, the real members have reason to fence each other.
            names_copy = not (self.oracle.has_branched or witnesses.isdisjoint(self.copies.ids.values()))
            if not majority and (self._has_copy_taken_part or names_copy):
                raise Undecidable("a copy stood in")
            for name in sorted(fenced & majority):
                raise Violation("fenced by a copy", f"{name} says: {self._reason(name)}")
        if majority - self._serving.keys():
            self._begin()
            await self._clients(HEAL_SECONDS, majority)
        for name in sorted(majority - self._serving.keys()):
            intact = " ".join(sorted(majority))
            raise Violation("unavailable", f"{intact} are intact and connected, but {name} says: {self._reason(name)}")

    def _why_it_can_heal(self) -> str:
        """Why every member must serve again; empty if that is not certain."""
        oracle, members, faults = self.oracle, self._members, self._faults
        if self._is_in_doubt or oracle.has_branched or any(faults[name] & _NEED_AN_OPERATOR for name in members):
            return ""
        intact = sorted(name for name in members if not faults[name])
        if 2 * len(intact) >= len(members):
            return f"every quorum has one of the intact {' '.join(intact)}"
        if all(faults[name] <= {"corrupt"} for name in members):
            for name in intact:
                if all(extends(oracle.memories[name].served, oracle.memories[each].served) for each in members):
                    return f"every log has its end, and {name} has an intact copy of every write"
        return ""

    async def _heal(self, why: str) -> None:
        """Every member must serve as a voter again. Only two cases may need an operator first."""
        await self._await_members()
        if self._unhealed() and (self._outdated_at_new_addresses() or self._half_awaits_a_gone_learner()):
            await self._heal_as_an_operator()
        for name in self._unhealed():
            reason = self._reason(name) or "it is no voter with its recorded directory"
            raise Violation("not healed", f"{why}, but {name} says: {reason}")

    async def _await_members(self) -> None:
        self._begin()
        await self._clients(HEAL_SECONDS, self._members)

    def _unhealed(self) -> list[str]:
        return [name for name in sorted(self._members) if name not in self._serving or not self._is_voter(name)]

    # -- the operator's remedies ------------------------------------------------------------------

    def _outdated_at_new_addresses(self) -> list[str]:
        """The members that cannot be told from copies, until an operator admits them."""
        return [name for name in sorted(self._members & self._unreached) if self._faults[name] & _OUTDATED]

    def _half_awaits_a_gone_learner(self) -> bool:
        """Whether only half of the voters are intact, and they list a learner that is gone.

        A replaced voter stays a learner for `dead_member_seconds`. The other half may have promoted
        it before their disks failed, so the intact half cannot resume without it.
        """
        cluster, intact = self.cluster, {name for name in self._members if not self._faults[name]}
        running = [cluster.nodes[name] for name in intact & cluster.nodes.keys()]
        learners = {learner for node in running for learner in node.status().membership.learners}
        return 2 * len(intact) == len(self._members) and bool(learners - cluster.initial.keys())

    async def _heal_as_an_operator(self) -> None:
        """Take the step that the nodes and the manual name. It must lose no acknowledged write."""
        oracle, outdated = self.oracle, self._outdated_at_new_addresses()
        acknowledged = [tip for tip in oracle.tips if last_command(tip) == len(oracle.commands)]
        case = "an outdated directory at a new address" if outdated else "half of the voters await a gone learner"
        has_leader = bool(self._members & self._serving.keys())
        self._check_advice(outdated, has_leader=has_leader)
        step = f"{'member update' if has_leader else 'recover'}: {case}"
        self.say(f"the end: {step}")
        self.operator_steps.add(step)
        if has_leader:
            await self._update_addresses(outdated)
        else:
            await self._recover_newest_log()
        for name, history in self._serving.items():
            if name in self._members and not all(extends(history, tip) for tip in acknowledged):
                raise Violation("lost write", f"{name} serves only [{' '.join(history)}] after {step}")

    def _check_advice(self, outdated: list[str], *, has_leader: bool) -> None:
        """Without a leader, the manual tells the operator to recover in place of an update."""
        reasons = {name: self._reason(name) for name in self._unhealed()}
        advice = [f"`replog member update {name} {self.cluster.addresses[name]}`" for name in outdated]
        advice += () if has_leader else _ADVICE_TO_RECOVER
        if not any(each in reason for each in advice for reason in reasons.values()):
            raise Violation("no remedy named", f"the nodes say: {reasons}")

    async def _update_addresses(self, names: list[str]) -> None:
        for name in names:
            if not await self._try_change(UpdateMember(node=name, address=self.cluster.addresses[name])):
                raise Violation("not healed", f"the leader refuses the new address of {name}")
            await self.round()
        await self._await_members()

    async def _recover_newest_log(self) -> None:
        """Stop all members, recover one, and let the others join it with empty directories."""
        members, log_ends = sorted(self._members), {}
        self._kill(members)
        for name in members:
            with suppress(ReplogError):  # the command refuses a directory that is empty or corrupt
                plan = plan_lost_quorum_recovery(
                    "data", address=self.cluster.addresses[name], fs=self.cluster.disks[name]
                )
                log_ends[name] = plan.last_term, plan.last_index
        survivor = max(log_ends, key=log_ends.__getitem__)
        self._recover(survivor)
        self._begin()
        await self._start([survivor])
        await self._clients(HEAL_SECONDS, {survivor})
        for name in members:
            if name != survivor:
                self._wipe(name)
                await self._join(name, beside=survivor)
        await self._await_members()

    # -- reporting --------------------------------------------------------------------------------

    def _reason(self, name: str) -> str:
        node = self.cluster.nodes.get(name)
        return node.not_ready_reason() if node is not None else self._refusals.get(name, "down")

    def say(self, text: str) -> None:
        if self.log is not None:
            self.log(text)

    async def describe(self) -> None:
        for name in self.cluster.initial if self.log is not None else ():
            line = f"serves [{' '.join(self._serving[name])}]" if name in self._serving else self._reason(name)
            if (node := self.cluster.nodes.get(name)) is not None:
                status = node.status()
                line = (
                    f"{status.role} in term {status.term}, index {status.committed_index}/{status.last_index}, "
                    f"voters {' '.join(status.membership.voters)}, repairs {dict(status.repair_counts)}; {line}"
                )
                line += "".join(f"\n        {peer}: {error}" for peer, error in status.peer_errors.items())
            self.say(f"    {name}: {line}")
        for name, node in self.copies.nodes.items() if self.log is not None else ():
            status, where = node.status(), f"as {self.copies.ids[name]} at {self.copies.addresses[name]}"
            self.say(f"    {name} {where}: {status.role} in term {status.term}; {node.not_ready_reason() or 'ready'}")

    def summary(self) -> Hashable:
        """What an operator can see of the state, without the names of nodes and writes."""
        oracle, cluster = self.oracle, self.cluster
        histories = {memory.served for memory in oracle.memories.values()} | {*oracle.tips}

        def position(memory: Memory) -> Hashable:
            ahead = sum(extends(other, memory.served) for other in histories)
            branches = tuple(extends(tip, memory.served) for tip in oracle.tips)
            kinds = tuple(each.kind for each in oracle.commands[memory.command :])
            is_behind = not memory.heard <= {*memory.served}
            return bool(memory.served), ahead, branches, kinds, is_behind, memory.has_met_data

        def of_node(name: str) -> Hashable:
            node, view = cluster.nodes.get(name), oracle.scene.views.get(name)
            older = [(position(each.memory), each.starts == self._starts[name]) for each in self._older_images(name)]
            return (
                (node.is_leader, len(view.members), len(view.voters), name in view.voters) if node else None,
                re.sub(r"\b\w*\d\w*", "", self._reason(name).partition(";")[0])[:40],
                sum((other in self._side) == (name in self._side) for other in cluster.initial),
                (name in self._members, name in self._serving, len(cluster.initial[name]), sorted(self._faults[name])),
                (position(oracle.memories[name]), older[-1:]),
                (name in cluster.seeds, cluster.addresses[name].startswith(name)),
            )

        def of_copy(name: str) -> Hashable:
            node, original = self.copies.nodes[name], self.copies.ids[name]
            reason = re.sub(r"\b\w*\d\w*", "", node.not_ready_reason())[:40]
            return node.is_leader, reason, name in self.copies.seeds, original in cluster.initial and of_node(original)

        states = [*map(of_node, cluster.initial), *map(of_copy, self.copies.nodes)]
        return self._is_in_doubt, *sorted(map(repr, states))
