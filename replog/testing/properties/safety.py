"""The safety properties S1 to S20, which are checked at every step of a simulated run.

``docs/internals/verification.md`` cites the source of each, mostly the Raft paper or thesis.
The liveness properties L1 to L4 are in `replog.testing.simulator.liveness`.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import combinations

from replog.cluster_version import VERSION_2
from replog.raft import RaftCore
from replog.raft.core import state_of
from replog.raft.messages import AppendEntriesReply, PreVoteReply, PreVoteRequest, VoteReply, VoteRequest
from replog.replica.effects import Result
from replog.replica.messages import Message, SnapshotChunk, SnapshotChunkReply, SnapshotRequest
from replog.replica.replica import Replica
from replog.storage.changes import LogWrite
from replog.storage.entry_frames import cluster_version_in
from replog.storage.interface import Recovered
from replog.testing.histories.history import Operation, Verdict
from replog.testing.histories.index_check import check_indexes
from replog.testing.histories.linearizability import check
from replog.testing.histories.models import Model
from replog.testing.properties.ledger import Commitment, Ledger, LogMirror, NodeRecord, PropertyBroken
from replog.types import CommandError, EntryFrames, Index, Membership, NodeId, Refusal, SnapshotMeta, Term, Time

_WITHOUT_PROMISE = (PreVoteRequest, PreVoteReply, SnapshotChunk, SnapshotChunkReply, SnapshotRequest)
_ROUNDING_MS = 1.002
"""Cluster time is rounded down to milliseconds, and the real time beside it to microseconds."""


class Monitor:
    """Checks each step of one run against the ledger, and raises `PropertyBroken`."""

    def __init__(self, ledger: Ledger, *, without: Sequence[str] = ()) -> None:
        """`without` names disabled properties. S5 is always on: it records what is committed."""
        self.ledger = ledger
        self._without = without
        self._leaders: dict[Term, NodeId] = {}
        self._chains: dict[tuple[Term, Index], int] = {}
        self._last_ordered: dict[int, int] = {}
        self._results: dict[int, object] = {}
        """What each operation gave when it was applied first."""
        self._digests: dict[Index, tuple[Time, int]] = {}
        """The time of each command, and the digest of the state after it."""
        self._digests_by_time: dict[Time, int] = {}
        """Digest of the state after each step of the cluster's clock, before the next command."""
        self._appended: dict[tuple[Term, Index], tuple[Time, float]] = {}
        """Time of each entry, and when it really was."""
        self._time: Time = 0
        """That of the last committed entry."""
        self._ahead_min = math.inf
        """By how much the cluster's clock was ahead of real time where it was least."""
        self._served: dict[NodeId, Index] = {}
        self._versions: dict[Index, int] = {}

    def _broken(self, name: str, text: str) -> None:
        if name not in self._without:
            raise PropertyBroken(name, text)

    def watch(self, record: NodeRecord, replica: Replica) -> None:
        """Check and record what has changed, after a turn or while one waits for the disk."""
        core = replica.core
        if core.term < record.term:
            self._broken("S6", f"{record.node} went back from term {record.term} to {core.term}")
        if core.is_leader and not _still_leads(record, core):
            self._one_leader(record, core.term)
            self._leader_completeness(record, core.term)
            record.match_seen = {}
        record.term, record.is_leader = core.term, core.is_leader
        before, after = record.committed_index, core.committed_index
        if after != before:
            known = self.ledger.committed_index
            self._committed_once(record, core.term, before, after)
            self._monotonic_commit(record, core, before, after)
            if core.is_leader and after > before:
                self._synced_quorum(record, core, after)
                self._commit_in_own_term(record, after)
            for index in range(known + 1, after + 1):
                self._monotonic_clock(index)
            record.committed_index = after
        if (applied := replica.applied_index) != record.applied_index:
            self._monotonic_apply(record, replica, record.applied_index, applied)
            self._agreed_version(record, replica, applied)
            record.applied_index = applied
        self._durable_locally(record, replica)
        self._monotonic_reads(record, replica)
        record.supported_version = replica.capabilities.supported_version()

    def write(self, record: NodeRecord, replica: Replica, write: LogWrite) -> None:
        """Check a write that begins, and record it in the ledger."""
        core = replica.core
        if core.is_leader and core.term > record.durable_state.term:
            # A single voter may have led this term before, and lost the write. No other node has
            # seen those entries (S8).
            self._chains = {key: chain for key, chain in self._chains.items() if key[0] != core.term}
            self._appended = {key: times for key, times in self._appended.items() if key[0] != core.term}
        if _still_leads(record, core):
            self._leader_append_only(record, write)
        for frames in write.frames:
            self._agreed_times(record, frames)
            self._supported_version(record, core, frames)
        kept = record.log.last_index
        if write.discard_from is not None:
            kept = min(kept, write.discard_from - 1)
        self.ledger.begin_write(record, write)
        first_new = max(record.log.base, kept if write.install is None else 0) + 1
        self._log_matching(record, first_new)
        if core.is_leader:
            self._one_change(record, core, first_new)
        # A hint may be written before the `Ready` with the entries that have just arrived.
        if not state_of(core).entries and state_of(core).install is None:
            self.watch(record, replica)

    # --- The protocol

    def _one_leader(self, record: NodeRecord, term: Term) -> None:
        """S1: at most one leader can be elected in a term."""
        other = self._leaders.setdefault(term, record.node)
        if other != record.node:
            self._broken("S1", f"{record.node} leads term {term}, and so does {other}")

    def _leader_append_only(self, record: NodeRecord, write: LogWrite) -> None:
        """S2: a leader never overwrites or deletes entries in its log. It only appends."""
        what = f"{record.node} leads term {record.term} and"
        if write.install is not None:
            self._broken("S2", f"{what} installs a snapshot at {write.install.index}")
        if write.discard_from is not None and write.discard_from <= record.log.last_index:
            self._broken("S2", f"{what} drops its entries from {write.discard_from} on")

    def _log_matching(self, record: NodeRecord, first: Index) -> None:
        """S3: if two logs have an entry with the same index and term, they are identical up to it.

        So each (term, index) has only one chain hash.
        """
        log, known = record.log, self._chains
        for position in range(first - log.base - 1, len(log.chains)):
            entry_id = (log.terms[position], log.base + position + 1)
            if known.setdefault(entry_id, log.chains[position]) != log.chains[position]:
                self._broken(
                    "S3",
                    f"{record.node} has an entry of term {entry_id[0]} at {entry_id[1]} that differs from another"
                    " node's, or whose predecessors do",
                )

    def _leader_completeness(self, record: NodeRecord, term: Term) -> None:
        """S4: an entry committed in a term is in the logs of the leaders of all higher terms."""
        commitments = self.ledger.commitments
        index = len(commitments) - 1
        while commitments[index].leader_term >= term:
            index -= 1
        if index <= record.log.base:
            return
        held = record.log.chain_at(index)
        if held != commitments[index].chain:
            what = "has another entry" if held is not None else f"ends at {record.log.last_index}"
            self._broken(
                "S4",
                f"{record.node} leads term {term} without index {index}, committed in term"
                f" {commitments[index].leader_term}: its log {what}",
            )

    def _committed_once(self, record: NodeRecord, term: Term, before: Index, after: Index) -> None:
        """S5: what is committed at an index never changes, and every node agrees.

        This is State Machine Safety for the log. S15 is the same for the state.
        """
        log, commitments = record.log, self.ledger.commitments
        for index in range(max(before, log.base) + 1, after + 1):
            held = log.chain_at(index)
            if held is None:
                raise PropertyBroken("S5", f"{record.node} commits {index}, but its log ends at {log.last_index}")
            if index < len(commitments):
                if commitments[index].chain != held:
                    raise PropertyBroken(
                        "S5",
                        f"{record.node} commits a different entry at {index} (term {log.term_at(index)}) than was"
                        " committed there before",
                    )
            else:
                commitments.append(Commitment(held, log.term_at(index), term))
        known = self.ledger.memberships
        known += [(index, membership) for index, membership in log.memberships if known[-1][0] < index <= after]
        if after > (last := self.ledger.committed_index):
            raise PropertyBroken("S5", f"{record.node} commits up to {after}, known committed is {last}")

    def _monotonic_commit(self, record: NodeRecord, core: RaftCore, before: Index, after: Index) -> None:
        """S6: the commit index never goes back, or beyond the log."""
        if after < before:
            self._broken("S6", f"{record.node} moved its commit index back from {before} to {after}")
        if after > core.last_index:
            self._broken("S6", f"{record.node} committed {after} beyond its last index {core.last_index}")

    def _monotonic_apply(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:
        """S6: the applied index never goes back, and purged <= snapshot <= applied <= committed."""
        if after < before:
            self._broken("S6", f"{record.node} moved its applied index back from {before} to {after}")
        snapshot = replica.state.snapshots.stored.meta.index if replica.state.snapshots.stored.meta is not None else 0
        purged = replica.core.first_index - 1
        if not purged <= snapshot <= after <= replica.core.committed_index:
            self._broken(
                "S6",
                f"{record.node}: purged {purged} <= snapshot {snapshot} <= applied {after} <= committed"
                f" {replica.core.committed_index} does not hold",
            )

    def _monotonic_vote(self, record: NodeRecord, found: Recovered) -> None:
        """S6: term and vote do not go back over a restart."""
        promised, state = record.durable_state, found.hard_state
        if state.term < promised.term:
            self._broken("S6", f"{record.node} restarts in term {state.term}, but had synced term {promised.term}")
        if state.term == promised.term and promised.vote is not None and state.vote != promised.vote:
            self._broken(
                "S6",
                f"{record.node} restarts with vote {state.vote} in term {state.term}, but had synced a vote for"
                f" {promised.vote}",
            )

    def _synced_quorum(self, record: NodeRecord, core: RaftCore, after: Index) -> None:
        """S7: when a leader commits an index, it is durable on a quorum of the membership.

        It is also durable on the leader. Raft does not need that, but the repair of corrupt logs
        does.
        """
        wanted = record.log.chain_at(after)
        # The newest membership of that moment counted: the one at the index, or a later one. In the
        # same turn yet another may have come since.
        memberships = [core.membership_at(after), *(one for index, one in record.log.memberships if index > after)]
        lacking = [self._lacking(membership, after, wanted) for membership in memberships]
        if all(lacking):
            self._broken("S7", f"{record.node} commits {after}, synced only by {lacking[0]}")
        if not self._holds(record.node, after, wanted):
            self._broken("S7", f"{record.node} commits {after} before it has synced that itself")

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

    def on_send(self, record: NodeRecord, message: Message) -> None:
        """S8: when a message leaves, the sender's disk already has what the message promises.

        This finds a wrong order of syncing and sending immediately, and not only when a write is
        lost by it.

        A disk that knows a later term covers every vote of an earlier one: the node cannot vote
        there any more.
        """
        kind = type(message)
        if kind in _WITHOUT_PROMISE:
            return
        state = record.durable_state
        if state.term < message.term:
            self._broken(
                "S8", f"{record.node} sends {kind.__name__} of term {message.term}, its disk knows term {state.term}"
            )
        if isinstance(message, AppendEntriesReply) and message.rejected_prev_index is None:
            synced = max(record.log.durable_last, record.snapshot_index)
            if message.match_index > synced:
                self._broken(
                    "S8", f"{record.node} acknowledges {message.match_index}, its disk has synced up to {synced}"
                )
        elif kind is VoteRequest or (isinstance(message, VoteReply) and message.granted):
            vote = record.node if kind is VoteRequest else message.target
            if state.term == message.term and state.vote != vote:
                self._broken("S8", f"{record.node} votes for {vote} in term {state.term}, its disk has {state.vote}")

    def _durable_locally(self, record: NodeRecord, replica: Replica) -> None:
        """S8: a node neither applies an entry nor counts it as persisted before its disk has it."""
        synced = max(record.log.durable_last, record.snapshot_index)
        for verb, index in (("applies", replica.applied_index), ("counts on", replica.core.persisted_index)):
            if index > synced:
                self._broken("S8", f"{record.node} {verb} {index}, its disk has synced up to {synced}")

    def on_acknowledged(self, record: NodeRecord, core: RaftCore, reply: AppendEntriesReply) -> None:
        """S9: match_index is true, and never goes back in a term. next_index is above it.

        It may go back in one case. A follower rejects the very index that it has acknowledged,
        because its log ends before it. Then it has lost the end of its log, and the leader starts
        over from nothing. (An old rejection that is delivered again looks the same. Starting over
        is harmless then.)
        """
        progress = state_of(core).peers.get(reply.source)
        if progress is None or reply.source not in core.membership.members:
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
            self._broken("S9", f"{what}: it went back from {before} to {match} in term {record.term}")
        record.match_seen[reply.source] = 0 if starts_over else match  # it does so when it takes this reply
        if following <= match:
            self._broken("S9", f"{what}, and next index {following}, which is not above it")
        peer = self.ledger.records.get(reply.source)
        if peer is None or (peer.writing_state or peer.durable_state).term > record.term:
            return  # a later leader may have truncated what it acknowledged to this one
        if match > max(peer.snapshot_index, *(log.durable_last for log in (peer.log, *peer.split_logs))):
            self._broken("S9", f"{what}, which has synced only up to {peer.log.durable_last}")

    def _commit_in_own_term(self, record: NodeRecord, after: Index) -> None:
        """S10: a leader commits older entries only together with one of its own term."""
        if (term := record.log.term_at(after)) != record.term:
            self._broken(
                "S10", f"{record.node} leads term {record.term} and commits up to {after}, an entry of term {term}"
            )

    def _one_change(self, record: NodeRecord, core: RaftCore, first: Index) -> None:
        """S11: one membership change at a time, and quorums before and after it share a node.

        A leader changes the membership only after it has committed an entry of its own term.
        """
        log = record.log
        for position, (index, membership) in enumerate(log.memberships):
            if index < first or log.term_at(index) != core.term:
                continue
            before = log.memberships[position - 1] if position else None
            what = f"{record.node} changes the membership at {index}"
            if before is not None and before[0] > core.committed_index:
                self._broken("S11", f"{what} while the change at {before[0]} is not committed")
            if self._term_of(record, core.committed_index) != core.term:
                self._broken("S11", f"{what} before it has committed an entry of its term {core.term}")
            if before is not None and not all(a & b for a in _quorums(before[1]) for b in _quorums(membership)):
                self._broken(
                    "S11", f"{what} from {_short(before[1])} to {_short(membership)}, which have disjoint quorums"
                )

    def _term_of(self, record: NodeRecord, index: Index) -> int:
        return record.log.term_at(index) if index > record.log.base else self.ledger.commitments[index].term

    # --- What clients can observe

    def on_read(self, node: NodeId, index: Index, acknowledged_before: Index) -> None:
        """S12: a read's index is not below any that was acknowledged before the read began."""
        if index < acknowledged_before:
            self._broken(
                "S12", f"{node} releases a read at {index}; {acknowledged_before} had been acknowledged before it began"
            )

    def on_lease(self, node: NodeId, term: Term) -> None:
        """S12: clients rarely read from a deposed leader in time, so check the lease itself."""
        for other in self.ledger.records.values():
            if other.is_leader and other.term > term:
                self._broken("S12", f"{node} has a lease in term {term}, but {other.node} leads a later one")

    def on_command(self, node: NodeId, index: Index, number: int, result: Result) -> None:
        """S13: each command is applied at most once, also over a snapshot and a restart."""
        if number in self.ledger.ordered_sessions and number not in self.ledger.operation_index:
            self._check_order(node, number)
        first = self.ledger.operation_index.setdefault(number, index)
        if first != index:
            self._broken("S13", f"{node} applies operation {number} at {index}; it was applied at {first}")
        self._results.setdefault(number, comparable_result(result))

    def _check_order(self, node: NodeId, number: int) -> None:
        """S20: a caller's commands are applied in the order in which it has started them."""
        session = self.ledger.ordered_sessions[number]
        if (later := self._last_ordered.get(session, 0)) > number:
            self._broken("S20", f"{node} applies operation {number} after {later}, which its caller started later")
        self._last_ordered[session] = number

    def on_reply(self, number: int, result: Result) -> None:
        """S13: a client that sends a command again gets the first result."""
        if isinstance(result, Refusal):
            self._broken("S13", f"a client is waiting for operation {number}, but gets no result: {result.message}")
        first = self._results.get(number)
        if first != comparable_result(result):
            self._broken("S13", f"the reply to operation {number} is {result!r}; applying it gave {first!r}")

    def on_restart(self, record: NodeRecord, found: Recovered, mirror: LogMirror) -> None:
        """S14: what a node has synced is there after every restart, even of all nodes together.

        With S7 (what is committed is durable on a quorum) and S4 this means: no acknowledged write
        is lost.
        """
        self._monotonic_vote(record, found)
        before = record.log
        snapshot = found.snapshot.index if found.snapshot is not None else 0
        what = f"{record.node} restarts with"
        if snapshot < record.snapshot_index and not record.corrupted:
            self._broken("S14", f"{what} a snapshot at {snapshot}, but had synced one at {record.snapshot_index}")
        if mirror.base > snapshot:
            self._broken("S14", f"{what} a log from {mirror.base + 1}, but a snapshot only up to {snapshot}")
        # Only corruption excuses a repair from peers. Otherwise repair would mask a missing sync.
        under_repair = found.salvaged_upto if record.corrupted else 0
        if max(mirror.last_index, snapshot, under_repair) < before.durable_last:
            self._broken("S14", f"{what} a log up to {mirror.last_index}, but had synced up to {before.durable_last}")
        for index in range(max(mirror.base, before.base) + 1, mirror.last_index + 1):
            held = mirror.chain_at(index)
            if held != before.chain_at(index) and held != before.replaced.get(index):
                self._broken("S14", f"{what} an entry at {index} that it never wrote there")

    def on_state(self, node: NodeId, index: Index, time: Time, digest: int) -> None:
        """S15: equal applied index, equal state."""
        first = self._digests.setdefault(index, (time, digest))
        if first[0] != time:
            self._broken("S15", f"{node} applies {index} at the time {time}, the first node did at {first[0]}")
        if first[1] != digest:
            self._broken("S15", f"{node} has a different state at {index} than the first node that reached it")

    def on_advanced(self, node: NodeId, time: Time, digest: int) -> None:
        """S15: equal cluster time, equal state."""
        if self._digests_by_time.setdefault(time, digest) != digest:
            self._broken("S15", f"{node} has a different state at the time {time} than the first node that reached it")

    def on_restore(self, node: NodeId, index: Index, now: Time, digest: int, empty_digest: int | None) -> None:
        """S15: restoring a snapshot gives the state that other nodes reached by replaying."""
        replayed = (self._digests[at] for at in range(index, 0, -1) if at in self._digests)
        time, expected = next(replayed, (0, empty_digest))
        if time < now:  # the clock has advanced since the last command
            expected = self._digests_by_time.get(now, expected)
        if digest != expected:
            self._broken("S15", f"{node} restores a snapshot at {index} whose state is not the replayed one")

    def on_snapshot(self, record: NodeRecord, meta: SnapshotMeta) -> None:
        """S15: a snapshot has the membership that was committed at its index."""
        at, expected = next((index, one) for index, one in reversed(self.ledger.memberships) if index <= meta.index)
        if meta.membership != expected:
            self._broken(
                "S15",
                f"{record.node} takes a snapshot at {meta.index} with a membership that is not the one committed at"
                f" {at}: {meta.membership}",
            )

    def on_end(self, history: list[Operation], model: Model | None) -> None:
        """S16: the history is linearizable, by the indexes and by a search for each key."""
        if "S16" in self._without:
            return
        if findings := check_indexes(history):
            self._broken("S16", str(findings[0]))
        if model is None or not any(operation.outcome == "ok" for operation in history):
            return  # without responses nothing was promised; whether there must be some is L1
        result = check(history, model)
        if result.verdict is Verdict.NOT_LINEARIZABLE:
            self._broken("S16", result.failed[0].explain())
        if result.verdict is Verdict.UNDECIDED:
            self._broken(
                "S16", f"key {result.failed[0].key!r}: the search budget is exhausted; undecided counts as a failure"
            )

    def _agreed_times(self, record: NodeRecord, frames: EntryFrames) -> None:
        """S17: an entry has the same time on every node."""
        terms, origins = dict(frames.terms), {origin.first_index: origin.time for origin in frames.origins}
        term = time = 0
        for index in range(frames.first_index, frames.last_index + 1):
            term, time = terms.get(index, term), origins.get(index, time)
            # A turn reads the clock once, and may append an announcement after an earlier write.
            first = self._appended.setdefault((term, index), (time, record.turn_began_ms))[0]
            if first != time:
                self._broken(
                    "S17", f"{record.node} has the entry {index} with the time {time}, its leader with {first}"
                )

    def _monotonic_clock(self, index: Index) -> None:
        """S17: the cluster's clock never goes back, and is never faster than real time.

        So nothing expires early. It may be faster by as much as the nodes' clocks are.
        """
        entry = self._appended.get((self.ledger.commitments[index].term, index))
        if entry is None:
            return  # it was written before the run began
        time, now = entry
        if time < self._time:
            self._broken("S17", f"the entry at {index} has the time {time}, one before it has {self._time}")
        if (ahead := time - now) > self._ahead_min + _ROUNDING_MS:
            what = f"{ahead - self._ahead_min:.3f} ms more have passed on it than in reality since some entry before"
            self._broken("S17", f"at {index} the clock is at {time}: {what}")
        self._time, self._ahead_min = time, min(self._ahead_min, ahead)

    def _monotonic_reads(self, record: NodeRecord, replica: Replica) -> None:
        """S18: a node never serves a state that is older than one it has served before.

        This holds across crashes, snapshots that repair a state, and a wiped disk.
        """
        served, applied = self._served.get(record.node, 0), replica.applied_index
        if applied == served or replica.read_refusal() is not None:
            return
        if applied < served:
            self._broken("S18", f"{record.node} serves the state at index {applied}, and has served that at {served}")
        self._served[record.node] = applied

    def _supported_version(self, record: NodeRecord, core: RaftCore, frames: EntryFrames) -> None:
        """S19: after the first command, the version rises only with the support of all members."""
        version = cluster_version_in(frames, record.node)
        follows_command = 0 < record.log.first_command < frames.first_index
        if version != VERSION_2 and follows_command and core.is_leader and frames.terms[0][1] == core.term:
            for member in core.membership_at(frames.first_index).nodes:
                if self.ledger.records[member].supported_version < version:
                    self._broken("S19", f"{record.node} raises the cluster version to {version}, which {member} lacks")

    def _agreed_version(self, record: NodeRecord, replica: Replica, after: Index) -> None:
        """S19: the cluster version rises at one index for all.

        A directory records it before it holds anything of it, so that an older release refuses it.
        """
        version = record.machine_version
        if self._versions.setdefault(after, version) != version:
            self._broken("S19", f"{record.node} is at cluster version {version} at {after}, and another node was not")
        if replica.storage.recovered.cluster_version < version:
            self._broken(
                "S19", f"{record.node} applies cluster version {version}, which its hard state does not record"
            )


def _still_leads(record: NodeRecord, core: RaftCore) -> bool:
    return record.is_leader and core.is_leader and core.term == record.term


def _short(membership: Membership) -> str:
    return f"{list(membership.voters)} & {list(membership.voters_outgoing)}"


def _quorums(membership: Membership) -> list[frozenset[NodeId]]:
    """The smallest quorums: a majority of the voters. A joint membership needs one of each half."""
    return [one | other for one in _majorities(membership.voters) for other in _majorities(membership.voters_outgoing)]


def _majorities(voters: tuple[NodeId, ...]) -> list[frozenset[NodeId]]:
    return [frozenset(chosen) for chosen in combinations(voters, len(voters) // 2 + 1)] if voters else [frozenset()]


def comparable_result(result: object) -> object:
    return (result.kind, result.message) if isinstance(result, CommandError) else result
