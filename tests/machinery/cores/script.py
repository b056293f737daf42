"""Scripts that drive cores message by message, and their traces.

A script is blocks: command lines, ``----``, and the trace that they give. A blank line ends the
trace, and ``#`` begins a comment. Compare the traces of files, or write them and review the diff::

    python -m tests.machinery.cores tests/scripts/*/*.txt
    python -m tests.machinery.cores --rewrite tests/scripts/*/*.txt

N is a node and A->B a link::

    nodes 1 2 3 [learners=4,5] [KEY=VALUE ...]
                               make the first members; KEY is a field of `CoreConfig`, or
                               initial_members=true: they may have lost their logs
    join N ...                 make nodes that know no membership yet
    bootstrap N                say that this is the first start

    campaign N [force]         step-down N
    tick N [COUNT]             time N TICKS (`observe_time`)
    propose N WORD ...         an entry for each word
    change N v4 l5 r2 u3=7 [force] [joint] [keep_joint]
                               add a voter, add a learner (s5: one that stays a learner), remove,
                               record an incarnation; no changes: leave the joint membership
    read N CONTEXT             lease-read N CONTEXT
    transfer A->B              transfer A (to the best follower)
    compact N INDEX [FIRST]    take a snapshot at INDEX; the log begins at FIRST (INDEX + 1)
    snapshot-sent A->B INDEX   snapshot-failed A->B
    lost A->B                  tell A that its connection to B broke
    down A->B                  tell A that B is down
    leases-on-demand N         as leader, N holds a lease only while it serves lease reads
    limit A->B BYTES           limit the bytes in flight

    ready N ...                take one Ready of each node and do what it says
    deliver A->B [COUNT]       deliver the oldest messages, all without COUNT
    deliver A->B last          deliver the newest message
    drop A->B [COUNT]          duplicate A->B
    message TYPE A->B FIELD=NUMBER ...
                               put a message on a link that no core has sent
    stabilize [N ...]          Readys and deliveries among these nodes until nothing moves

    cut A->B                   cut N      heal           a cut link loses everything
    crash N                    restart N [lose=COUNT]    without the last COUNT entries
    wipe N                     restart with an empty disk
    hold-disk N                finish-write N            step 2 of a Ready waits until then

    status   log N   progress N   links                  inspect
    silently COMMAND           leave out the trace

`CoreCluster.check` runs after every command. A broken invariant ends the script.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from replog.errors import ReplogError
from replog.raft import AddLearner, AddVoter, CoreConfig, MembershipChange, RemoveNode, UpdateMember, messages
from replog.raft.messages import CoreMessage, EntryRange
from replog.types import EntryKind, Membership, NodeId
from tests.machinery.cores.cluster import CoreCluster, CoreDisk, CoreFrames, CoreNode, DiskEntry, members
from tests.machinery.cores.trace import membership_line, message_line, ready_lines

__all__ = ["Script", "ScriptError", "run_script"]

STEPS_MAX = 10_000
"""The step limit of `stabilize`."""
DEFAULTS: dict[str, Any] = {"heartbeat_ticks": 2, "election_timeout_ticks_min": 10, "election_timeout_ticks_max": 20}
_CORE_CALLS = {
    "bootstrap": ("bootstrap", False),
    "time": ("observe_time", False),
    "read": ("read_index", False),
    "leases-on-demand": ("take_leases_on_demand", False),
    "step-down": ("step_down", False),
    "snapshot-sent": ("snapshot_sent", True),
    "snapshot-failed": ("snapshot_failed", True),
    "lost": ("peer_lost", True),
    "down": ("peer_down", True),
    "limit": ("limit_in_flight", True),
}
"""Commands that only call a method of `RaftCore`, and whether they name a link or just a node."""


class Script:
    """Runs command lines on one cluster. Each returns its trace."""

    def __init__(self) -> None:
        self.cluster = CoreCluster()
        self.config: dict[str, Any] = dict(DEFAULTS)
        self._commands: dict[str, Callable[[list[str]], Iterator[str] | None]] = {
            name.removeprefix("do_").replace("_", "-"): getattr(self, name)
            for name in dir(self)
            if name.startswith("do_")
        }
        self._commands |= {name: partial(self._call_core, *call) for name, call in _CORE_CALLS.items()}

    def run(self, line: str) -> list[str]:
        """Run one command line, and return its trace.

        Raises `ScriptError` if it is invalid, and `AssertionError` if an invariant is violated.
        """
        if line.startswith("silently "):
            self.run(line.removeprefix("silently "))
            return []
        name, *words = line.split()
        command = self._commands.get(name)
        if command is None:
            raise ScriptError(f"unknown command {name!r}; expected one of {', '.join(sorted(self._commands))}")
        trace: list[str] = []
        try:
            trace.extend(command(words) or ())
        except ReplogError as error:
            if isinstance(error, ScriptError):
                raise
            trace.append(f"{type(error).__name__}: {error}")
        self.cluster.check()
        return trace

    # -- nodes ------------------------------------------------------------------------------------

    def do_nodes(self, words: list[str]) -> Iterator[str]:
        names = [word for word in words if "=" not in word]
        options = dict(word.split("=", 1) for word in words if "=" in word)
        learners = [name for name in options.pop("learners", "").split(",") if name]
        initial_members = parse_value(options.pop("initial_members", "false"))
        self.config.update({key: parse_value(value) for key, value in options.items()})
        membership = members(names, learners)
        for name in (*names, *learners):
            self._add(name, membership)
            if initial_members:
                self.node(name).is_initial_member = True
                self.node(name).restart()
        yield membership_line(membership)

    def do_join(self, words: list[str]) -> None:
        for name in words:
            self._add(name, Membership())

    def _add(self, name: NodeId, membership: Membership) -> None:
        config = CoreConfig(node_id=name, **self.config)
        timeout = config.election_timeout_ticks_min + len(self.cluster.nodes)
        self.cluster.add(config, membership, lambda: timeout)

    def node(self, name: str) -> CoreNode:
        if name not in self.cluster.nodes:
            raise ScriptError(f"unknown node {name!r}; expected one of {', '.join(self.cluster.nodes)}")
        return self.cluster.nodes[name]

    # -- verbs ------------------------------------------------------------------------------------

    def _call_core(self, method: str, takes_link: bool, words: list[str]) -> None:
        name, *peer = parse_link(words[0]) if takes_link else words[:1]
        getattr(self.node(name).core, method)(*peer, *map(int, words[1:]))

    def do_campaign(self, words: list[str]) -> None:
        self.node(words[0]).core.campaign(force="force" in words[1:])

    def do_tick(self, words: list[str]) -> None:
        for _ in range(int(words[1]) if len(words) > 1 else 1):
            self.node(words[0]).core.tick()

    def do_propose(self, words: list[str]) -> Iterator[str]:
        entry = self.node(words[0]).propose(words[1:])
        yield f"entry {entry.index} of term {entry.term}"

    def do_change(self, words: list[str]) -> Iterator[str]:
        flags = {word for word in words[1:] if word in ("force", "joint", "keep_joint")}
        changes = [parse_change(word) for word in words[1:] if word not in flags]
        entry = self.node(words[0]).core.change_membership(
            changes,
            force="force" in flags,
            joint=True if flags & {"joint", "keep_joint"} else None,
            auto_leave="keep_joint" not in flags,
        )
        yield f"entry {entry.index} of term {entry.term}: {membership_line(self.node(words[0]).core.membership)}"

    def do_lease_read(self, words: list[str]) -> Iterator[str]:
        core = self.node(words[0]).core
        yield "lease holds" if core.lease_is_valid() else "no lease"
        core.lease_read(int(words[1]))

    def do_transfer(self, words: list[str]) -> None:
        source, _, target = words[0].partition("->")
        self.node(source).core.transfer_leadership(target or None)

    def do_compact(self, words: list[str]) -> Iterator[str]:
        index = int(words[1])
        meta = self.node(words[0]).compact(index, int(words[2]) if len(words) > 2 else index + 1)
        yield f"snapshot {meta.index}/{meta.term}, {membership_line(meta.membership)}"

    # -- faults -----------------------------------------------------------------------------------

    def do_crash(self, words: list[str]) -> None:
        self.node(words[0]).crash()

    def do_restart(self, words: list[str]) -> Iterator[str]:
        node = self.node(words[0])
        for word in words[1:]:
            lost = int(word.removeprefix("lose="))
            node.disk.maybe_promised = node.disk.last_index
            del node.disk.entries[len(node.disk.entries) - lost :]
        node.restart()
        core = node.core
        yield (
            f"{node.node_id} is {core.role.value} in term {core.term}, "
            f"log {core.first_index}..{core.last_index}, applied {core.applied_index}"
        )

    def do_wipe(self, words: list[str]) -> None:
        node = self.node(words[0])
        node.disk = CoreDisk(initial=node.disk.initial if node.is_initial_member else Membership(), wiped=True)
        node.restart()

    def do_hold_disk(self, words: list[str]) -> None:
        self.node(words[0]).disk_held = True

    def do_finish_write(self, words: list[str]) -> None:
        node = self.node(words[0])
        node.disk_held = False
        node.finish_write()

    def do_cut(self, words: list[str]) -> None:
        for word in words:
            links = (
                [parse_link(word)]
                if "->" in word
                else [(a, b) for a in self.cluster.nodes for b in self.cluster.nodes if word in (a, b) and a != b]
            )
            for link in links:
                self.cluster.cut.add(link)
                self.cluster.links.pop(link, None)

    def do_heal(self, _words: list[str]) -> None:
        self.cluster.cut.clear()

    # -- messages ---------------------------------------------------------------------------------

    def do_ready(self, words: list[str]) -> Iterator[str]:
        for name in words:
            yield from self._take(self.node(name)) or [f"{name}: nothing"]

    def do_deliver(self, words: list[str]) -> Iterator[str]:
        source, target = parse_link(words[0])
        queue = self.cluster.links.get((source, target), ())
        newest = words[1:] == ["last"]
        count = 1 if newest else int(words[1]) if len(words) > 1 else len(queue)
        for _ in range(count):
            if not queue:
                yield f"nothing on {source}->{target}"
                return
            yield from self._deliver(source, target, len(queue) - 1 if newest else 0)

    def _deliver(self, source: NodeId, target: NodeId, position: int = 0) -> Iterator[str]:
        yield message_line(self.cluster.links[source, target][position])
        try:
            self.cluster.deliver(source, target, position)
        except ReplogError as error:
            yield f"  {type(error).__name__}: {error}"
        self.cluster.check()

    def do_drop(self, words: list[str]) -> Iterator[str]:
        queue = self.cluster.links.get(parse_link(words[0]))
        for _ in range(int(words[1]) if len(words) > 1 else len(queue or ())):
            if queue:
                yield f"lost: {message_line(queue.popleft())}"

    def do_duplicate(self, words: list[str]) -> Iterator[str]:
        queue = self.cluster.links.get(parse_link(words[0]))
        if not queue:
            raise ScriptError(f"nothing on {words[0]}")
        queue.append(queue[0])
        yield f"again: {message_line(queue[0])}"

    def do_message(self, words: list[str]) -> None:
        message = parse_message(words)
        self.cluster.links.setdefault((message.source, message.target), deque()).append(message)

    def do_stabilize(self, words: list[str]) -> Iterator[str]:
        names = words or list(self.cluster.nodes)
        for _ in range(STEPS_MAX):
            moved = False
            for name in names:
                lines = self._take(self.node(name))
                yield from lines
                moved = moved or bool(lines)
            for source, target in sorted(self.cluster.links):
                if source in names and target in names and self.cluster.links[source, target]:
                    moved = True
                    for _ in range(len(self.cluster.links[source, target])):
                        yield from self._deliver(source, target)
            if not moved:
                return
        raise ScriptError(f"not stable after {STEPS_MAX} steps")

    def _take(self, node: CoreNode) -> list[str]:
        ready = node.take_ready()
        if ready is None:
            return []
        self.cluster.check()
        return [f"{node.node_id} ready", *(f"  {line}" for line in ready_lines(ready))]

    # -- inspection -------------------------------------------------------------------------------

    def do_status(self, _words: list[str]) -> Iterator[str]:
        for name, node in self.cluster.nodes.items():
            if not node.alive:
                yield f"{name}: down"
                continue
            core = node.core
            yield (
                f"{name}: {core.role.value}, term {core.term}, vote {core.vote or 'none'}, "
                f"leader {core.leader or 'unknown'}, "
                f"last {core.last_index}, commit {core.committed_index}, {membership_line(core.membership)}"
            )

    def do_progress(self, words: list[str]) -> Iterator[str]:
        for peer in self.node(words[0]).core.status().peers:
            yield (
                f"{peer.node}: {peer.state}, match {peer.match_index}, next {peer.next_index}, "
                f"in flight {peer.in_flight_messages}"
                f"{', active' if peer.recently_active else ', silent'}{', learner' if peer.is_learner else ''}"
            )

    def do_log(self, words: list[str]) -> Iterator[str]:
        disk = self.node(words[0]).disk
        if disk.snapshot is not None:
            yield f"snapshot {disk.snapshot.index}/{disk.snapshot.term}"
        for index, entry in enumerate(disk.entries, disk.first_index):
            yield f"{index}/{entry.term} {entry.payload}"

    def do_links(self, _words: list[str]) -> Iterator[str]:
        for link in sorted(self.cluster.links):
            for message in self.cluster.links[link]:
                yield message_line(message)


# -- files ---------------------------------------------------------------------------------------


def run_script(text: str) -> str:
    """The script with the traces that its commands actually produce."""
    script = Script()
    lines: list[str] = []
    commands: list[str] = []
    skipping = False
    for line in text.splitlines():
        if skipping:
            if line.strip():
                continue
            skipping = False
        if line == "----":
            lines.append(line)
            for command in commands:
                lines.extend(script.run(command))
            commands = []
            skipping = True
            continue
        if line.strip() and not line.startswith("#"):
            commands.append(line)
        lines.append(line)
    if commands:
        raise ScriptError(f"commands without ---- at the end: {commands}")
    return "\n".join(lines).rstrip("\n") + "\n"


# --- Arguments of commands


class ScriptError(ReplogError):
    """A line of a script is invalid."""


def parse_value(text: str) -> Any:
    return {"true": True, "false": False}.get(text, text) if not text.isdigit() else int(text)


def parse_link(word: str) -> tuple[NodeId, NodeId]:
    source, arrow, target = word.partition("->")
    if not arrow:
        raise ScriptError(f"{word!r} is not a link; write A->B")
    return source, target


def parse_change(word: str) -> MembershipChange:
    """Read a change: ``v4`` voter, ``l4`` learner, ``s4`` learner that stays one, ``r4`` remove.

    ``u4=7`` records an incarnation, as ``v4=7`` and ``l4=7`` do too.
    """
    node, _, incarnation = word[1:].partition("=")
    match word[0]:
        case "v":
            return AddVoter(node=node, address=node, incarnation=int(incarnation or 0))
        case "l" | "s":
            return AddLearner(node=node, address=node, incarnation=int(incarnation or 0), stays=word[0] == "s")
        case "r":
            return RemoveNode(node=node)
        case "u":
            return UpdateMember(node=node, incarnation=int(incarnation) if incarnation else None)
    raise ScriptError(f"{word!r} is not a change; write v4, l4, r4 or u4=7")


def parse_message(words: Sequence[str]) -> CoreMessage:
    """Read a whole message.

    For example ``AppendEntries 2->1 term=3 prev_index=4 prev_term=2 committed_index=4
    entries=5..6/3``.
    """
    kind: Any = getattr(messages, words[0], None)
    if kind is None:
        raise ScriptError(f"no message {words[0]!r}")
    source, target = parse_link(words[1])
    values: dict[str, Any] = {"source": source, "target": target}
    known = set(kind.__struct_fields__)
    for word in words[2:]:
        name, _, text = word.partition("=")
        if name not in known:
            raise ScriptError(f"{words[0]} has no field {name!r}")
        values[name] = _parse_entries(text) if name == "entries" else parse_value(text)
    if values.get("entries") is not None:
        entries: EntryRange = values["entries"]
        values["frames"] = CoreFrames(
            entries.first_index, (DiskEntry(entries.terms[0][1], EntryKind.COMMAND, "forged"),) * entries.count
        )
    message: CoreMessage = kind(**values)
    return message


def _parse_entries(text: str) -> EntryRange:
    span, _, term = text.partition("/")
    first, _, last = span.partition("..")
    return EntryRange(first_index=int(first), last_index=int(last), terms=((int(first), int(term)),))
