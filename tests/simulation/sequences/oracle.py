"""Decides which responses are allowed, from the faults that were injected.

The state machine is the list of all writes, and every response carries that list: a *history*. A
write counts as acknowledged once a response has shown it. A recovery or restore appears in the list
as a *mark*. The oracle knows nothing of terms, incarnations or handshakes.

A response that lacks an acknowledged write is a violation unless one of `EXCEPTIONS` applies.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

History = tuple[str, ...]

EXCEPTIONS = {
    "discarded by the operator": "the backup or the recovered disk did not have the write",
    "restored beside a quorum": "a majority of the old voters was not restored, and continues",
    "recovery not met": "the old majority has not reached the recovered node",
    "recovered from another history": "the recovered disk is not of the history that continues; both report it",
    "founded in isolation": "all initial members were empty, and never reached a node that had data",
    "rolled back in isolation": "a majority has no trace of the write, and reaches no node that served it",
    "rolled back before joins": "the witnesses joined after the image was taken, and have not redialled yet",
    "every copy destroyed": "a majority has no trace of the write, and the faults left it on no disk",
    "last copy cut off": "half of the voters have no trace of the write, and the others only that their logs were cut",
    "disk of a former cluster": "a member of a new cluster returns with an older cluster's disk, and is refused",
    "older branch continues": "the write is from a branch that began later, under one of these exceptions",
    "commit never learned": "no node with a copy of the write had learned that it was committed",
    "a copy stood in": "no majority of the real members was intact and connected, and a copy took part in their place",
}


class Violation(Exception):
    def __init__(self, rule: str, detail: str) -> None:
        super().__init__(f"{rule}: {detail}")
        self.rule = rule


@dataclass(frozen=True, slots=True)
class Memory:
    """What one disk can know. A rollback restores an earlier value, and a wipe the default."""

    served: History = ()
    """The last history that the node has served."""
    heard: frozenset[str] = frozenset()
    """Writes that continue `served`, and that a peer in contact with this node had served."""
    cut_off: frozenset[str] = frozenset()
    """Writes that it has lost with the end of its log and the applied mark, and not regained."""
    has_met_data: bool = False
    """The node has had data, or has been in contact with a cluster that lists it."""
    command: int = 0
    """The number of the restore or recovery that the data descends from; 0 if none."""
    superseded_by: int = 0
    """The number of the latest recovery whose node it has been in contact with."""


@dataclass(frozen=True, slots=True)
class Command:
    """A restore or a recovery."""

    kind: str
    node: str
    kept: frozenset[str]
    """The writes that the new history must have."""


@dataclass(frozen=True, slots=True)
class View:
    """The members that a running node reports."""

    members: frozenset[str]
    voters: frozenset[str]
    conflicts: frozenset[str] = frozenset()
    """The nodes in its `history_conflicts`."""


@dataclass(slots=True)
class Scene:
    """The facts at the beginning of a round: after its fault, and before any node reacts."""

    began: float
    side: frozenset[str]
    """One side of the partition; empty if there is none."""
    copies: Mapping[str, frozenset[str]]
    """By node: the writes that are in any of its files."""
    memories: Mapping[str, Memory]
    views: dict[str, View] = field(default_factory=dict)
    """By running node."""

    def reachable(self, name: str) -> set[str]:
        return {other for other in self.views if (other in self.side) == (name in self.side)}

    def contacts(self, name: str) -> set[str]:
        """The node itself, and reachable nodes that it lists or that list it."""
        views = self.views
        listed = views[name].members if name in views else ()
        return {name} | {other for other in self.reachable(name) if other in listed or name in views[other].members}


def mark(number: int) -> str:
    return f"#{number}"


def last_command(history: Iterable[str]) -> int:
    return max((int(each[1:]) for each in history if each.startswith("#")), default=0)


def common(one: History, other: History) -> int:
    """The length of the common prefix."""
    pairs = enumerate(zip(one, other, strict=False))
    return next((at for at, (a, b) in pairs if a != b), min(len(one), len(other)))


def extends(history: History, prefix: History) -> bool:
    return history[: len(prefix)] == prefix


class Oracle:
    def __init__(self, names: Iterable[str]) -> None:
        self.memories = dict.fromkeys(names, Memory())
        self.commands: list[Command] = []
        self.tips: tuple[History, ...] = ()
        """The histories that were served, without those that another one extends."""
        self.exceptions: set[str] = set()
        """Those that were needed since the set was last cleared."""
        self.has_forgotten = False
        """Whether any disk was wiped or rolled back."""
        self.has_branched = False
        """Whether an exception has allowed a history that no operator asked for."""
        self.scene = Scene(0, frozenset(), {}, {})
        self._first_served: dict[str, float] = {}
        self._first_writes: dict[str, set[str]] = {name: set() for name in self.memories}
        """By node: the first write of each history that it has served, with any disk."""
        self._restores = [0]
        """By the number of a command: the latest restore that its data descends from, or 0."""
        self._ancestors: list[frozenset[int]] = [frozenset()]
        """By the number of a recovery: the commands that its data descends from, and 0 for none."""
        self._rivals: set[tuple[str, str]] = set()
        """Pairs of nodes that have met in this round, and may both serve their own histories."""
        self._bystanders: dict[str, str] = {}
        """Nodes that must not serve in this round, because a conflicting history does."""

    def newest(self) -> History:
        """The tip of the branch that began last."""
        return max(self.tips, key=self._branched_at)

    def _branched_at(self, tip: History) -> float:
        shared = max((common(tip, other) for other in self.tips if other != tip), default=0)
        return self._first_served[tip[shared]] if tip else 0

    # -- what happens -----------------------------------------------------------------------------

    def forget(self, name: str, memory: Memory) -> None:
        self.memories[name] = memory
        self.has_forgotten = True
        self.has_branched |= memory.command == last_command(self.newest()) and not extends(self.newest(), memory.served)

    def cut_off(self, name: str, writes: frozenset[str]) -> None:
        self.memories[name] = replace(self.memories[name], cut_off=self.memories[name].cut_off | writes)

    def command(self, command: Command, names: Iterable[str], served: History) -> None:
        self.commands.append(command)
        is_restore = command.kind == "restore"
        source = 0 if is_restore else self.memories[command.node].command
        self._restores.append(len(self.commands) if is_restore else self._restores[source])
        self._ancestors.append(frozenset() if is_restore else self._ancestors[source] | {source})
        for name in names:
            self.memories[name] = Memory(served, has_met_data=True, command=len(self.commands))

    def begin(self, now: float, side: frozenset[str], copies: Mapping[str, frozenset[str]]) -> None:
        self.scene = Scene(now, side, copies, dict(self.memories))
        self._bystanders.clear()
        self._rivals.clear()

    def served(
        self, name: str, history: History, earlier: Iterable[History], now: float, *, is_settled: bool, is_local: bool
    ) -> None:
        """Check a response. `earlier`: the `tips` when its request was sent.

        `is_settled`: the nodes have had the time to reach each other since the last step.
        `is_local`: the response is from the node's own state, and was not forwarded. A
        forwarded one is charged to a node of the cluster that gave it.
        """
        if not is_local and self.memories[name].command != (number := last_command(history)):
            name = next((each for each in self.scene.views if self.memories[each].command == number), name)
        for each in history:
            self._first_served.setdefault(each, now)
        for tip in earlier:
            if not extends(history, tip):
                self._check(name, history, tip, is_settled=is_settled)
        if not any(extends(tip, history) for tip in self.tips):
            self.tips = (*(tip for tip in self.tips if not extends(history, tip)), history)
        if is_local and name in self._bystanders:
            raise Violation("two histories", f"{self._bystanders[name]}, and {name} serves too")
        self._first_writes[name].update(history[:1] if is_local else ())
        memory = self.memories[name]
        if is_local and not extends(memory.served, history):
            self.memories[name] = replace(memory, served=history, has_met_data=True, command=last_command(history))

    def refused(self, name: str, reason: str, serving: Iterable[History]) -> None:
        """Check a running node that has not served. `serving`: what the others serve."""
        served = self.memories[name].served
        if not reason and not all(extends(history, served) for history in serving):
            raise Violation("no reason", f"{name} has writes that the others lack, and reports that it is ready")

    def end(self, copies: Mapping[str, frozenset[str]]) -> None:
        """Check that the nodes have destroyed no last copy, and record who has heard of what."""
        scene = self.scene
        left = frozenset().union(*copies.values())
        for write in self._first_served:
            holders = [name for name, held in scene.copies.items() if write in held]
            if holders and write not in left:
                if any(write in scene.memories[name].served for name in holders):
                    raise Violation("last copy destroyed", f"{write} was on {' '.join(holders)}, and is on no disk")
                self.exceptions.add("commit never learned")
        for name, peer in sorted(self._rivals | {pair[::-1] for pair in self._rivals}):
            if {name, peer} <= scene.views.keys() and peer not in scene.views[name].conflicts:
                raise Violation("conflict not reported", f"{name} has met {peer}, which is of another history")
        for name in scene.views:
            self.memories[name] = replace(self.memories[name], cut_off=self.memories[name].cut_off - copies[name])
            for peer in scene.contacts(name) - {name}:
                self._meet(name, peer, copies[peer])

    def _meet(self, name: str, peer: str, copies: frozenset[str]) -> None:
        own, theirs, views = self.memories[name], self.memories[peer], self.scene.views
        if theirs.served and name in views[peer].members:
            own = replace(own, has_met_data=True)
            if own.served and own.command == theirs.command and extends(theirs.served, own.served):
                own = replace(own, heard=own.heard | (copies & set(theirs.served)))
        is_successor = self._is_recovered(peer, own.command, self.memories) and self._descends(theirs, own.served)
        if own.served and is_successor and peer in views[name].members:
            own = replace(own, superseded_by=max(own.superseded_by, theirs.command))
        self.memories[name] = own

    def _is_recovered(self, name: str, since: int, memories: Mapping[str, Memory]) -> bool:
        """Whether the node was recovered from the cluster that the command `since` began."""
        number = memories[name].command
        is_successor = number > since and self._restores[number] == self._restores[since]
        return is_successor and (self.commands[number - 1].kind, self.commands[number - 1].node) == ("recover", name)

    def _descends(self, memory: Memory, history: History) -> bool:
        """Whether the data was recovered from the cluster that serves `history`."""
        is_same_founding = not memory.served or memory.served[:1] == history[:1]
        return is_same_founding and last_command(history) in self._ancestors[memory.command]

    # -- a response that lacks acknowledged writes ------------------------------------------------

    def _check(self, name: str, history: History, tip: History, *, is_settled: bool) -> None:
        shared = common(history, tip)
        own, missing = history[shared:], tip[shared:]
        what = f"{name} serves [{' '.join(history)}] without [{' '.join(missing)}]"
        if (number := last_command(own)) > last_command(missing):
            if self.commands[number - 1].kept.intersection(tip).difference(history):
                raise Violation("lost write", f"{what}, although the operator's source had some of them")
            self.exceptions.add("discarded by the operator")
            return
        # Two recoveries that have both kept nothing share no write, but neither was founded anew.
        are_related = shared or (last_command(history[:1]) and last_command(tip[:1]))
        if are_related and (number := last_command(missing)):
            self.exceptions.add(self._old_cluster(name, history, number, what, is_settled=is_settled))
            missing = missing[: next(at for at, each in enumerate(missing) if each.startswith("#"))]
            if not missing or last_command(own):
                return
        began = self._first_served[own[0]] if own else math.inf
        if began < self._first_served[missing[0]]:
            self.exceptions.add("older branch continues")
        elif began >= self.scene.began:
            self.exceptions.add(self._new_branch(name, missing, what, is_founded=not shared, is_settled=is_settled))
            self.has_branched |= any(missing[0] in memory.served for memory in self.scene.memories.values())
        elif is_settled:
            for witness in self._witnesses(name, missing):
                self.exceptions.add(self._bystander(name, witness, history, what, is_founded=not shared))

    def _bystander(self, name: str, witness: str, history: History, what: str, *, is_founded: bool) -> str:
        """The exception for a later branch that continues after it has met `witness`."""
        memory = self.scene.memories[witness]
        if memory.command > last_command(memory.served) and self.commands[memory.command - 1].kind == "restore":
            exception = "restored beside a quorum"
        elif is_founded and history[0] in self._first_writes[witness]:
            if memory.command and self.commands[memory.command - 1].kind == "recover":
                self._rivals.add((name, witness))  # it may be a quorum of its own
                return "recovered from another history"
            exception = "disk of a former cluster"
        else:
            raise Violation("conflict not caught", f"{what}, although it has met {witness}")
        self._bystanders[witness] = what
        return exception

    def _old_cluster(self, name: str, history: History, number: int, what: str, *, is_settled: bool) -> str:
        """The exception for a history that an operator's command has replaced."""
        scene, own = self.scene, last_command(history)
        if self._restores[number] != self._restores[own]:
            if self._has_majority(name, [each for each, memory in scene.memories.items() if memory.command < number]):
                return "restored beside a quorum"
            raise Violation("two histories", f"{what}, although a majority of its voters was restored")
        listed = scene.views[name].members & scene.reachable(name)
        met = [each for each in listed if is_settled and self._is_recovered(each, own, scene.memories)]
        has_met_successor = any(self._descends(scene.memories[each], history) for each in met)
        if has_met_successor or scene.memories[name].superseded_by > own:
            raise Violation("two histories", f"{what}, although it has met the recovered node")
        self._rivals.update((name, each) for each in met)
        return "recovered from another history" if met else "recovery not met"

    def _new_branch(self, name: str, missing: History, what: str, *, is_founded: bool, is_settled: bool) -> str:
        """The exception for a history that drops `missing` for the first time."""
        scene = self.scene
        if is_founded:
            knowing = {each for each, memory in scene.memories.items() if memory.has_met_data}
            witnesses = sorted(each for each in scene.contacts(name) if scene.memories[each].served)
        else:
            knowing = {each for each, memory in scene.memories.items() if {*memory.served, *memory.heard} & {*missing}}
            witnesses = self._witnesses(name, missing)
        is_unlisted = not (is_founded or is_settled or scene.views[name].members.intersection(witnesses))
        if witnesses and not is_unlisted:
            raise Violation("two histories" if is_founded else "lost write", f"{what}, beside {' '.join(witnesses)}")
        if is_founded and (informed := knowing & scene.views[name].voters):
            raise Violation("two histories", f"{what}, although its voters {' '.join(sorted(informed))} know better")
        if not self.has_forgotten or not self._has_majority(name, scene.memories.keys() - knowing):
            if self.has_forgotten and not is_founded and self._is_last_copy_cut_off(name, missing, knowing):
                return "last copy cut off"
            raise Violation("lost write", f"{what}, although {' '.join(sorted(knowing))} could know better")
        if witnesses:
            return "rolled back before joins"
        if not any(copies.intersection(missing) for copies in scene.copies.values()):
            return "every copy destroyed"
        return "founded in isolation" if is_founded else "rolled back in isolation"

    def _is_last_copy_cut_off(self, name: str, missing: History, knowing: set[str]) -> bool:
        """A node cannot tell what it lost, so it trusts peers that intersect every quorum."""
        scene, lost = self.scene, {*missing}
        voters = scene.views[name].voters
        return (
            not any(copies & lost for copies in scene.copies.values())
            and all(lost <= scene.memories[each].cut_off for each in knowing)
            and 2 * len((voters & scene.reachable(name)) - knowing) >= len(voters) > 0
        )

    def _witnesses(self, name: str, missing: History) -> list[str]:
        """The nodes in contact that have served one of these writes, and still have it."""
        scene = self.scene
        return sorted(
            each for each in scene.contacts(name) if scene.copies[each] & {*scene.memories[each].served} & {*missing}
        )

    def _has_majority(self, name: str, among: Iterable[str]) -> bool:
        views = self.scene.views
        # A node without initial members knows no voters before the first membership entry.
        voters = views[name].voters or frozenset().union(*(views[each].voters for each in self.scene.contacts(name)))
        return 2 * len(voters.intersection(among, self.scene.reachable(name))) > len(voters)
