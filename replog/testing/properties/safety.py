"""The safety properties S1 to S19, which are checked at every step of a simulated run.

``docs/testing.md`` cites the source of each, mostly a section of the Raft paper or thesis.
The liveness properties L1 to L3 are in `replog.testing.simulator.liveness`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from itertools import combinations
from typing import ClassVar, NoReturn

from replog.cluster_version import VERSION_2
from replog.raft.messages import AppendEntriesReply, PreVoteReply, PreVoteRequest, VoteReply, VoteRequest
from replog.replica.effects import Result
from replog.replica.messages import Message, SnapshotChunk, SnapshotChunkReply, SnapshotRequest
from replog.replica.replica import Replica
from replog.storage.entry_frames import cluster_version_in
from replog.storage.interface import Recovered, Write
from replog.testing.histories.history import Operation, Verdict
from replog.testing.histories.index_check import check_indexes
from replog.testing.histories.linearizability import check
from replog.testing.histories.models import Model
from replog.testing.properties.ledger import Commitment, Ledger, LogMirror, NodeRecord, PropertyBroken
from replog.types import CommandError, Index, Membership, NodeId, Refusal, SnapshotMeta, Term, Time


class Property:
    """Override the hooks that concern the rule, and call `broken` where it does not hold.

    A hook that is not overridden costs nothing. One object serves one run.
    """

    name: ClassVar[str]

    def __init__(self, ledger: Ledger) -> None:
        self.ledger = ledger

    def on_leader(self, record: NodeRecord, replica: Replica) -> None:
        """The node became leader of its term."""

    def on_term(self, record: NodeRecord, replica: Replica) -> None:
        """The node's term rose. `record.term` is the old one."""

    def on_undurable_term(self, term: Term) -> None:
        """A single voter leads `term`, and is about to make that durable.

        It may have tried before, and lost the write. No other node has seen those entries (S8).
        """

    def on_write(self, record: NodeRecord, replica: Replica, write: Write) -> None:
        """The node begins to persist `write`. The record is still as before."""

    def on_written(self, record: NodeRecord, replica: Replica, first: Index) -> None:
        """The record has the write now, but not yet the disk. Entries from `first` on are new."""

    def on_send(self, record: NodeRecord, replica: Replica, message: Message) -> None:
        """A message leaves the node."""

    def on_commit(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:
        """The node's commit index moved from `before` to `after`. It may have gone back."""

    def on_apply(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:
        """The node's applied index moved."""

    def on_step(self, record: NodeRecord, replica: Replica) -> None:
        """The node has ended a turn, or waits for its disk in the middle of one."""

    def on_state(self, node: NodeId, index: Index, time: Time, digest: int) -> None:
        """After applying the command at `index`, of this time, the node's state has this digest."""

    def on_advanced(self, node: NodeId, time: Time, digest: int) -> None:
        """After the step of the cluster's clock to `time`, the node's state has this digest."""

    def on_snapshot(self, record: NodeRecord, meta: SnapshotMeta) -> None:
        """The node writes a snapshot of its own state."""

    def on_command(self, node: NodeId, index: Index, number: int, result: Result) -> None:
        """A node applied the operation `number` at `index`."""

    def on_reply(self, number: int, result: Result) -> None:
        """A client gets the result of the operation `number`, perhaps not for the first time."""

    def on_acknowledged(self, record: NodeRecord, replica: Replica, reply: AppendEntriesReply) -> None:
        """The leader has processed the reply to an append."""

    def on_restart(self, record: NodeRecord, found: Recovered, mirror: LogMirror) -> None:
        """The node's disk was opened. The record is still as at the end of the last process run."""

    def on_read(self, node: NodeId, index: Index, acknowledged_before: Index) -> None:
        """A read is released at `index`.

        `acknowledged_before` was the largest acknowledged index when the read began.
        """

    def on_end(self, history: list[Operation]) -> None:
        """The run is over, and all operations are known."""

    def broken(self, text: str) -> NoReturn:
        raise PropertyBroken(self.name, text)


# --- The protocol


class OneLeader(Property):
    """At most one leader can be elected in a term."""

    name = "S1"

    def on_leader(self, record: NodeRecord, replica: Replica) -> None:
        other = self.ledger.leaders.setdefault(replica.core.term, record.node)
        if other != record.node:
            self.broken(f"{record.node} leads term {replica.core.term}, and so does {other}")


def _still_leads(record: NodeRecord, replica: Replica) -> bool:
    return record.is_leader and replica.core.is_leader and replica.core.term == record.term


class LeaderAppendOnly(Property):
    """A leader never overwrites or deletes entries in its log. It only appends."""

    name = "S2"

    def on_write(self, record: NodeRecord, replica: Replica, write: Write) -> None:
        if not _still_leads(record, replica):
            return
        if write.install is not None:
            self.broken(f"{record.node} leads term {record.term} and installs a snapshot at {write.install.index}")
        if write.discard_from is not None and write.discard_from <= record.log.last_index:
            self.broken(f"{record.node} leads term {record.term} and drops its entries from {write.discard_from} on")


class LogMatching(Property):
    """If two logs have an entry with the same index and term, they are identical up to it.

    So each (term, index) has only one chain hash.
    """

    name = "S3"

    def on_undurable_term(self, term: Term) -> None:
        self.ledger.entry_chains = {key: chain for key, chain in self.ledger.entry_chains.items() if key[0] != term}

    def on_written(self, record: NodeRecord, replica: Replica, first: Index) -> None:  # noqa: ARG002
        log, known = record.log, self.ledger.entry_chains
        for position in range(first - log.base - 1, len(log.chains)):
            entry_id = (log.terms[position], log.base + position + 1)
            if known.setdefault(entry_id, log.chains[position]) != log.chains[position]:
                self.broken(
                    f"{record.node} has an entry of term {entry_id[0]} at {entry_id[1]} that differs from another"
                    " node's, or whose predecessors do"
                )


class LeaderCompleteness(Property):
    """An entry that was committed in a term is in the logs of the leaders of all higher terms."""

    name = "S4"

    def on_leader(self, record: NodeRecord, replica: Replica) -> None:
        commitments, term = self.ledger.commitments, replica.core.term
        index = len(commitments) - 1
        while commitments[index].leader_term >= term:
            index -= 1
        if index <= record.log.base:
            return
        held = record.log.chain_at(index)
        if held != commitments[index].chain:
            what = "has another entry" if held is not None else f"ends at {record.log.last_index}"
            self.broken(
                f"{record.node} leads term {term} without index {index}, committed in term"
                f" {commitments[index].leader_term}: its log {what}"
            )


class CommittedOnce(Property):
    """What is committed at an index never changes, and every node agrees.

    This is State Machine Safety for the log. S15 is the same for the state.
    """

    name = "S5"

    def on_commit(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:
        log, commitments = record.log, self.ledger.commitments
        for index in range(max(before, log.base) + 1, after + 1):
            held = log.chain_at(index)
            if held is None:
                self.broken(f"{record.node} commits {index}, but its log ends at {log.last_index}")
            if index < len(commitments):
                if commitments[index].chain != held:
                    self.broken(
                        f"{record.node} commits a different entry at {index} (term {log.term_at(index)}) than was"
                        " committed there before"
                    )
            else:
                commitments.append(Commitment(held, log.term_at(index), replica.core.term))
        known = self.ledger.memberships
        known += [(index, membership) for index, membership in log.memberships if known[-1][0] < index <= after]
        if after > len(commitments) - 1:
            self.broken(f"{record.node} commits up to {after}, known committed is {len(commitments) - 1}")


class MonotonicState(Property):
    """Commit index, applied index, term and vote never go back.

    Term and vote may not go back over a restart either. Within a process run this order always
    holds: purged <= snapshot <= applied <= committed <= last.
    """

    name = "S6"

    def on_term(self, record: NodeRecord, replica: Replica) -> None:
        if replica.core.term < record.term:
            self.broken(f"{record.node} went back from term {record.term} to {replica.core.term}")

    def on_commit(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:
        if after < before:
            self.broken(f"{record.node} moved its commit index back from {before} to {after}")
        if after > replica.core.last_index:
            self.broken(f"{record.node} committed {after} beyond its last index {replica.core.last_index}")

    def on_apply(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:
        if after < before:
            self.broken(f"{record.node} moved its applied index back from {before} to {after}")
        snapshot = replica.state.snapshots.meta.index if replica.state.snapshots.meta is not None else 0
        purged = replica.core.first_index - 1
        if not purged <= snapshot <= after <= replica.core.committed_index:
            self.broken(
                f"{record.node}: purged {purged} <= snapshot {snapshot} <= applied {after} <= committed"
                f" {replica.core.committed_index} does not hold"
            )

    def on_restart(self, record: NodeRecord, found: Recovered, mirror: LogMirror) -> None:  # noqa: ARG002
        promised, state = record.durable_state, found.hard_state
        if state.term < promised.term:
            self.broken(f"{record.node} restarts in term {state.term}, but had synced term {promised.term}")
        if state.term == promised.term and promised.vote is not None and state.vote != promised.vote:
            self.broken(
                f"{record.node} restarts with vote {state.vote} in term {state.term}, but had synced a vote for"
                f" {promised.vote}"
            )


class SyncedQuorum(Property):
    """When a leader commits an index, it is durable on a quorum of the membership.

    It is also durable on the leader. Raft does not need that, but the repair of corrupt logs does.
    """

    name = "S7"

    def on_commit(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:
        if not replica.core.is_leader or after <= before:
            return
        wanted = record.log.chain_at(after)
        # The newest membership of that moment counted: the one at the index, or a later one. In the
        # same turn yet another may have come since.
        memberships = [
            replica.core.membership_at(after),
            *(one for index, one in record.log.memberships if index > after),
        ]
        lacking = [self._lacking(membership, after, wanted) for membership in memberships]
        if all(lacking):
            self.broken(f"{record.node} commits {after}, synced only by {lacking[0]}")
        if not self._holds(record.node, after, wanted):
            self.broken(f"{record.node} commits {after} before it has synced that itself")

    def _lacking(self, membership: Membership, after: Index, wanted: int | None) -> str:
        """The half of `membership` in which no majority holds the entry; otherwise empty."""
        for half in (membership.voters, membership.voters_outgoing):
            holders = [node for node in half if self._holds(node, after, wanted)]
            if half and 2 * len(holders) <= len(half):
                return f"{holders} of {list(half)}"
        return ""

    def _holds(self, node: NodeId, index: Index, wanted: int | None) -> bool:
        record = self.ledger.records.get(node)
        if record is None:
            return False
        return any(
            record.snapshot_index >= index or log.durable_last >= index
            if index <= log.base
            else log.durable_last >= index and log.chain_at(index) == wanted
            for log in (record.log, *record.split_logs)
        )


_WITHOUT_PROMISE = (PreVoteRequest, PreVoteReply, SnapshotChunk, SnapshotChunkReply, SnapshotRequest)


class PromiseIsSynced(Property):
    """When a message leaves, the sender's disk already has what the message promises.

    This finds a wrong order of syncing and sending immediately, and not only when a write is lost
    by it.

    A disk that knows a later term covers every vote of an earlier one: the node cannot vote there
    any more.
    """

    name = "S8"

    def on_send(self, record: NodeRecord, replica: Replica, message: Message) -> None:  # noqa: ARG002
        kind = type(message)
        if kind in _WITHOUT_PROMISE:
            return
        state = record.durable_state
        if state.term < message.term:
            self.broken(f"{record.node} sends {kind.__name__} of term {message.term}, its disk knows term {state.term}")
        if isinstance(message, AppendEntriesReply) and message.rejected_prev_index is None:
            synced = max(record.log.durable_last, record.snapshot_index)
            if message.match_index > synced:
                self.broken(f"{record.node} acknowledges {message.match_index}, its disk has synced up to {synced}")
        elif kind is VoteRequest or (isinstance(message, VoteReply) and message.granted):
            vote = record.node if kind is VoteRequest else message.target
            if state.term == message.term and state.vote != vote:
                self.broken(f"{record.node} votes for {vote} in term {state.term}, its disk has {state.vote}")


class MatchIndex(Property):
    """A leader's match_index is true, and never goes back in a term. next_index is above it.

    It may go back in one case. A follower rejects the very index that it has acknowledged, because
    its log ends before it. Then it has lost the end of its log, and the leader starts over from
    nothing. (An old rejection that is delivered again looks the same. Starting over is harmless
    then.)
    """

    name = "S9"

    def on_acknowledged(self, record: NodeRecord, replica: Replica, reply: AppendEntriesReply) -> None:
        progress = replica.core._s.peers.get(reply.source)
        if progress is None or reply.source not in replica.core.membership.members:
            record.match_seen.pop(reply.source, None)
            return
        match, following = progress.match_index, progress.next_index
        before = record.match_seen.get(reply.source, 0)
        rejected = reply.rejected_prev_index
        starts_over = rejected is not None and rejected >= before and rejected > reply.last_index
        if starts_over:
            before = 0
        what = f"{record.node} has match index {match} of {reply.source}"
        if match < before:
            self.broken(f"{what}: it went back from {before} to {match} in term {record.term}")
        record.match_seen[reply.source] = 0 if starts_over else match  # it does so when it takes this reply
        if following <= match:
            self.broken(f"{what}, and next index {following}, which is not above it")
        peer = self.ledger.records.get(reply.source)
        if peer is None or (peer.writing_state or peer.durable_state).term > record.term:
            return  # a later leader may have truncated what it acknowledged to this one
        if match > max(peer.snapshot_index, *(log.durable_last for log in (peer.log, *peer.split_logs))):
            self.broken(f"{what}, which has synced only up to {peer.log.durable_last}")


class CommitOwnTerm(Property):
    """A leader commits only up to an entry of its own term. Older ones are committed with it."""

    name = "S10"

    def on_commit(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:
        if _still_leads(record, replica) and after > before and (term := record.log.term_at(after)) != record.term:
            self.broken(f"{record.node} leads term {record.term} and commits up to {after}, an entry of term {term}")


class OneChange(Property):
    """One membership change at a time, and quorums before and after it share a node.

    A leader changes the membership only after it has committed an entry of its own term.
    """

    name = "S11"

    def on_written(self, record: NodeRecord, replica: Replica, first: Index) -> None:
        log, core = record.log, replica.core
        if not log.memberships or log.memberships[-1][0] < first or not core.is_leader:
            return
        for position, (index, membership) in enumerate(log.memberships):
            if index < first or log.term_at(index) != core.term:
                continue
            before = log.memberships[position - 1] if position else None
            what = f"{record.node} changes the membership at {index}"
            if before is not None and before[0] > core.committed_index:
                self.broken(f"{what} while the change at {before[0]} is not committed")
            if self._term_of(record, core.committed_index) != core.term:
                self.broken(f"{what} before it has committed an entry of its term {core.term}")
            if before is not None and not all(a & b for a in _quorums(before[1]) for b in _quorums(membership)):
                self.broken(f"{what} from {_short(before[1])} to {_short(membership)}, which have disjoint quorums")

    def _term_of(self, record: NodeRecord, index: Index) -> int:
        return record.log.term_at(index) if index > record.log.base else self.ledger.commitments[index].term


def _short(membership: Membership) -> str:
    return f"{list(membership.voters)} & {list(membership.voters_outgoing)}"


def _quorums(membership: Membership) -> list[frozenset[NodeId]]:
    """The smallest quorums: a majority of the voters. A joint membership needs one of each half."""
    majorities = [_majorities(membership.voters), _majorities(membership.voters_outgoing)]
    return [one | other for one in majorities[0] for other in majorities[1]]


def _majorities(voters: tuple[NodeId, ...]) -> list[frozenset[NodeId]]:
    return [frozenset(chosen) for chosen in combinations(voters, len(voters) // 2 + 1)] if voters else [frozenset()]


# --- What clients can observe


class FreshReads(Property):
    """A read's index is not below any index that was acknowledged before the read began."""

    name = "S12"

    def on_read(self, node: NodeId, index: Index, acknowledged_before: Index) -> None:
        if index < acknowledged_before:
            self.broken(
                f"{node} releases a read at {index}; {acknowledged_before} had been acknowledged before it began"
            )


class AppliedOnce(Property):
    """Each command of a client is applied at most once, also over a snapshot and a restart.

    A client that sends it again gets the first result.
    """

    name = "S13"

    def on_command(self, node: NodeId, index: Index, number: int, result: Result) -> None:
        first = self.ledger.operation_index.setdefault(number, index)
        if first != index:
            self.broken(f"{node} applies operation {number} at {index}; it was applied at {first}")
        self.ledger.operation_result.setdefault(number, comparable_result(result))

    def on_reply(self, number: int, result: Result) -> None:
        if isinstance(result, Refusal):
            self.broken(f"a client is waiting for operation {number}, but gets no result: {result.message}")
        first = self.ledger.operation_result.get(number)
        if first != comparable_result(result):
            self.broken(f"the reply to operation {number} is {result!r}; applying it gave {first!r}")


def comparable_result(result: object) -> object:
    return (result.kind, result.message) if isinstance(result, CommandError) else result


class AcknowledgedSurvives(Property):
    """What a node has synced is there after every restart, even if all nodes restart together.

    With S7 (what is committed is durable on a quorum) and S4 this means: no acknowledged write is
    lost.
    """

    name = "S14"

    def on_restart(self, record: NodeRecord, found: Recovered, mirror: LogMirror) -> None:
        before = record.log
        snapshot = found.snapshot.index if found.snapshot is not None else 0
        what = f"{record.node} restarts with"
        if snapshot < record.snapshot_index and not record.corrupted:
            self.broken(f"{what} a snapshot at {snapshot}, but had synced one at {record.snapshot_index}")
        if mirror.base > snapshot:
            self.broken(f"{what} a log from {mirror.base + 1}, but a snapshot only up to {snapshot}")
        # Only corruption excuses a repair from peers. Otherwise repair would mask a missing sync.
        under_repair = found.salvaged_upto if record.corrupted else 0
        if max(mirror.last_index, snapshot, under_repair) < before.durable_last:
            self.broken(f"{what} a log up to {mirror.last_index}, but had synced up to {before.durable_last}")
        for index in range(max(mirror.base, before.base) + 1, mirror.last_index + 1):
            held = mirror.chain_at(index)
            if held != before.chain_at(index) and held != before.replaced.get(index):
                self.broken(f"{what} an entry at {index} that it never wrote there")


class EqualStates(Property):
    """Equal applied index, equal state.

    So restoring a snapshot is the same as replaying the log. This holds for the membership in the
    snapshot, too.
    """

    name = "S15"

    def on_state(self, node: NodeId, index: Index, time: Time, digest: int) -> None:
        first = self.ledger.digests.setdefault(index, (time, digest))
        if first[0] != time:
            self.broken(f"{node} applies {index} at the time {time}, the first node did at {first[0]}")
        if first[1] != digest:
            self.broken(f"{node} has a different state at {index} than the first node that reached it")

    def on_advanced(self, node: NodeId, time: Time, digest: int) -> None:
        if self.ledger.digests_by_time.setdefault(time, digest) != digest:
            self.broken(f"{node} has a different state at the time {time} than the first node that reached it")

    def on_snapshot(self, record: NodeRecord, meta: SnapshotMeta) -> None:
        at, expected = next((index, one) for index, one in reversed(self.ledger.memberships) if index <= meta.index)
        if meta.membership != expected:
            self.broken(
                f"{record.node} takes a snapshot at {meta.index} with a membership that is not the one committed at"
                f" {at}: {meta.membership}"
            )


class Linearizable(Property):
    """The history of all clients is linearizable, by a search for each key and by the indexes."""

    name = "S16"

    def __init__(self, ledger: Ledger, model: Model | None = None) -> None:
        super().__init__(ledger)
        self.model = model

    def on_end(self, history: list[Operation]) -> None:
        findings = check_indexes(history)
        if findings:
            self.broken(str(findings[0]))
        if self.model is None or not any(operation.outcome == "ok" for operation in history):
            return  # without responses nothing was promised; whether there must be some is L1
        result = check(history, self.model)
        if result.verdict is Verdict.NOT_LINEARIZABLE:
            self.broken(result.failed[0].explain())
        if result.verdict is Verdict.UNDECIDED:
            self.broken(f"key {result.failed[0].key!r}: the search budget is exhausted; undecided counts as a failure")


_ROUNDING_MS = 1.0
"""An entry has the milliseconds that had passed in full."""


class MonotonicClock(Property):
    """The cluster's clock never goes back, and between two entries no more time passes on it than
    has really passed.

    So nothing expires early. With clocks that run faster than real time, it may be as much faster.
    """

    name = "S17"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._appended: dict[tuple[Index, Term], tuple[Time, float]] = {}
        """Time of each entry, and when it really was."""
        self._upto: Index = 0
        self._time: Time = 0
        """That of the entry at `_upto`."""
        self._ahead_min = math.inf
        """By how much the cluster's clock was ahead of real time where it was least."""

    def on_undurable_term(self, term: Term) -> None:
        self._appended = {key: entry for key, entry in self._appended.items() if key[1] != term}

    def on_write(self, record: NodeRecord, replica: Replica, write: Write) -> None:  # noqa: ARG002 - a hook
        # A turn reads the clock once, and may append an announcement after an earlier write.
        now = self.ledger.now_ms() if record.turn_began_ms is None else record.turn_began_ms
        for frames in write.frames:
            terms, origins = dict(frames.terms), {origin.first_index: origin.time for origin in frames.origins}
            term = time = 0
            for index in range(frames.first_index, frames.last_index + 1):
                term, time = terms.get(index, term), origins.get(index, time)
                first = self._appended.setdefault((index, term), (time, now))[0]
                if first != time:
                    self.broken(f"{record.node} has the entry {index} with the time {time}, its leader with {first}")

    def on_commit(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:  # noqa: ARG002
        while self._upto < after:
            self._upto += 1
            entry = self._appended.get((self._upto, self.ledger.commitments[self._upto].term))
            if entry is None:
                continue  # it was written before the run began
            time, now = entry
            if time < self._time:
                self.broken(f"the entry at {self._upto} has the time {time}, one before it has {self._time}")
            self._time = time
            ahead = time - now
            if ahead > self._ahead_min + _ROUNDING_MS:
                self.broken(
                    f"at {self._upto} the clock is at {time}: {ahead - self._ahead_min:.3f} ms more have passed on it"
                    " than in reality since some entry before"
                )
            self._ahead_min = min(self._ahead_min, ahead)


class MonotonicReads(Property):
    """A node never serves a state that is older than one it has served before.

    This holds across crashes, snapshots that repair a state, and a wiped disk.
    """

    name = "S18"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._served: dict[NodeId, Index] = {}

    def on_step(self, record: NodeRecord, replica: Replica) -> None:
        served, applied = self._served.get(record.node, 0), replica.applied_index
        if applied == served or replica.read_refusal() is not None:
            return
        if applied < served:
            self.broken(f"{record.node} serves the state at index {applied}, and has served that at {served}")
        self._served[record.node] = applied


class AgreedVersion(Property):
    """The cluster version rises only with the support of all members, and at one index for all.

    A directory records it before it holds anything of that version, so an older release refuses it.
    """

    name = "S19"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._versions: dict[Index, int] = {}

    def on_write(self, record: NodeRecord, replica: Replica, write: Write) -> None:
        core = replica.core
        for frames in write.frames:
            version = cluster_version_in(frames, record.node)
            if version == VERSION_2 or not core.is_leader or frames.terms[0][1] != core.term:
                continue
            for member in core.membership_at(frames.first_index).nodes:
                if self.ledger.records[member].supported_version < version:
                    self.broken(f"{record.node} raises the cluster version to {version}, which {member} lacks")

    def on_apply(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:  # noqa: ARG002
        version = record.machine_version
        if self._versions.setdefault(after, version) != version:
            self.broken(f"{record.node} is at cluster version {version} at {after}, and another node was not")
        if replica.storage.recovered.cluster_version < version:
            self.broken(f"{record.node} applies cluster version {version}, which its hard state does not record")

    def on_step(self, record: NodeRecord, replica: Replica) -> None:
        record.supported_version = replica.peers.announcer.supported_version()


SAFETY = tuple(Property.__subclasses__())
"""In the order of their numbers.

S5 also records in the ledger what is committed. So it always runs, and before those that read it.
"""


class Monitor:
    """Works out what a turn has changed, and calls the properties that this concerns."""

    def __init__(self, ledger: Ledger, *, model: Model | None = None, without: Sequence[str] = ()) -> None:
        """`without` names disabled properties. S5 is always on: it records what is committed."""
        self.ledger = ledger
        enabled = [
            Linearizable(ledger, model) if kind is Linearizable else kind(ledger)
            for kind in SAFETY
            if kind.name not in without or kind.name == "S5"
        ]
        self.all = Property(ledger)
        """Each of its hooks calls the properties that override that hook."""
        for name in vars(Property):
            if name.startswith("on_"):
                setattr(self.all, name, _call_each([getattr(one, name) for one in enabled if name in vars(type(one))]))

    def watch(self, record: NodeRecord, replica: Replica) -> None:
        """Compare the core with what was last seen of it."""
        core = replica.core
        if core.term != record.term:
            self.all.on_term(record, replica)
            record.term, record.is_leader, record.match_seen = core.term, False, {}
        leads = core.is_leader
        if leads and not record.is_leader:
            self.all.on_leader(record, replica)
            record.match_seen = {}
        record.is_leader = leads
        if (committed := core.committed_index) != record.committed_index:
            self.all.on_commit(record, replica, record.committed_index, committed)
            record.committed_index = committed
        if (applied := replica.applied_index) != record.applied_index:
            self.all.on_apply(record, replica, record.applied_index, applied)
            record.applied_index = applied
        self.all.on_step(record, replica)

    def write(self, record: NodeRecord, replica: Replica, write: Write) -> None:
        """Check a write that begins, and record it in the ledger."""
        if replica.core.is_leader and replica.core.term > record.durable_state.term:
            self.all.on_undurable_term(replica.core.term)
        self.all.on_write(record, replica, write)
        kept = record.log.last_index
        if write.discard_from is not None:
            kept = min(kept, write.discard_from - 1)
        self.ledger.begin_write(record, write)
        self.all.on_written(record, replica, max(record.log.base, kept if write.install is None else 0) + 1)
        self.watch(record, replica)


def _call_each(hooks: Sequence[Callable[..., None]]) -> Callable[..., None]:
    def call(*arguments: object) -> None:
        for hook in hooks:
            hook(*arguments)

    return hooks[0] if len(hooks) == 1 else call
