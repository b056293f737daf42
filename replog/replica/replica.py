"""`Replica`: the core, log, state machine and pending requests of one node, driven synchronously.

This is the only place that orders sending, syncing and applying. A turn feeds the inputs to the
core, and then processes each `Ready`::

    send messages that do not depend on the write    Send
    write and sync                                   Persist
    send votes and acknowledgements                  Send
    apply committed entries                          Reply
    complete reads                                   Answer

`Replica.turn` is a generator of these effects. The driver executes each one before it requests the
next, so no message can be sent before the sync that it depends on.

A turn applies a bounded amount, so that heartbeats stay on time during a long replay. `has_work`
says that another turn is due immediately.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from replog.cluster_version import VERSION_4, VERSION_6, VERSION_7
from replog.config import ClusterConfig, NodeConfig
from replog.errors import (
    ApplicationOutdated,
    LocalFailure,
    NodeStopped,
    NotLeader,
    ProposalTooLarge,
    ReplogError,
    StateCorrupt,
    Unavailable,
)
from replog.raft.messages import AppendEntries
from replog.raft.ready import Ready
from replog.replica.admission.admission import Admission
from replog.replica.announcer import Announcer
from replog.replica.application import Application
from replog.replica.applied_commands import AppliedCommands
from replog.replica.apply import Applier
from replog.replica.audit.auditor import Auditor
from replog.replica.audit.state_repair import StateRepair
from replog.replica.claims import Claim
from replog.replica.clock import Clock, grace_ms
from replog.replica.disk_space import SpaceGuard
from replog.replica.disk_state import invalidate_state
from replog.replica.effects import Effect, Fail, Fenced, Observe, Persist, Send
from replog.replica.guards.slow_disk import SlowDisk
from replog.replica.inputs import Inputs
from replog.replica.keeper import Keeper
from replog.replica.log.entries import Entries
from replog.replica.log.sampling import Sampler
from replog.replica.log.timeline import LogTimeline
from replog.replica.members import Members, Relocation
from replog.replica.memory import Memory, Meter
from replog.replica.messages import REPLICA_MESSAGES, ClaimMessage
from replog.replica.peer_messages import PeerMessages
from replog.replica.peer_settings import PeerSettings
from replog.replica.pending import PendingReads
from replog.replica.preferred_leader import PreferredLeader
from replog.replica.proposals import Proposals
from replog.replica.quarantine import Quarantine
from replog.replica.read_floor import ReadFloor
from replog.replica.read_rounds import ReadRounds
from replog.replica.repair.coordinator import CorruptionRepair
from replog.replica.repair.durable_state import resume_state
from replog.replica.requests import take_requests
from replog.replica.snapshots.policy import Snapshots
from replog.replica.snapshots.restorer import Restorer
from replog.replica.start import base_membership, initial_applied_index, membership_at, newest_time, start_core
from replog.statemachine import StateMachine
from replog.storage.data_directory import data_directory_of
from replog.storage.interface import AppliedMark, FrameCodec, Storage, Write
from replog.storage.repairs import RepairJournal, RepairKind
from replog.types import INDEX_MAX, Index, NodeId, SnapshotMeta, Term, Time


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaConfig:
    """The settings of a replica."""

    cluster: ClusterConfig
    node: NodeConfig


class Replica:
    """One member of a cluster. Only its driver may call it, and never concurrently.

    Invariant: `applied_index` is at most the core's commit index.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        *,
        storage: Storage,
        state_machine: StateMachine,
        frame_codec: FrameCodec,
        draw_timeout: Callable[[], int],
        application: Application | None = None,
        draw_entropy: Callable[[], int] = int,
        meter: Meter | None = None,
    ) -> None:
        """`state_machine` must be at `initial_applied_index(storage, state_machine)`.

        `application` wraps it, by default without logging or a clock. `draw_entropy` adds random
        bits to history ids and nonces, which otherwise follow from the directory and the timeouts.
        """
        found, files = storage.recovered, data_directory_of(storage)
        self.config = config
        self.storage = storage
        self.repairs = RepairJournal(config.node.node_id)
        self.state_machine = state_machine
        self.application = application or Application.quiet(state_machine)
        applied_index = initial_applied_index(storage, self.application)
        self.core = start_core(config.cluster, config.node, found, applied_index, draw_timeout)
        self._is_fence_reported = False
        base = base_membership(config.cluster, found)
        recovered = (base, *dict(found.memberships).values())
        self.peer_settings = PeerSettings(config.cluster, self.core, found)
        time = newest_time(storage)
        self._clock = Clock(time, self.application.sessions.time, grace_ms=grace_ms(config.cluster))
        self._grace_ticks = grace_ms(config.cluster) // config.cluster.tick_ms
        self._read_floor = ReadFloor(self.core, found, config.cluster)
        memory = Memory(meter)
        self._entries = Entries(memory.fitted(config.node), storage, frame_codec, self._clock)
        membership = membership_at(applied_index, base, found.memberships)
        self._applier = Applier(self.application, self._entries, applied_index, membership)
        self.history = AppliedCommands(storage, self._entries, self._applier)
        self.state_repair = StateRepair(
            config.node.node_id, self.core, files.suspects if files else None, applied_index
        )
        self.auditor = self._applier.audit = Auditor(
            config.node.node_id,
            config.cluster,
            self.core,
            found,
            files._replog_outcomes if files else None,
            self.application,
            self._applier,
            self.state_repair,
        )
        self.auditor.trust.takes_part = self._takes_part_in_audits
        self._timeline = LogTimeline(storage)
        self._timeline.committed_index = self.core.committed_index
        self._pending_reads = PendingReads()
        self.quarantine = Quarantine(config.node.node_id, self.core, self.state_repair, self._pending_reads)
        if (held := self.application.durable_index()) > found.last_index:
            self.quarantine.state_ahead = held
        if problem := self.application.start_problem:
            self.repairs.report(RepairKind.STATE_REBUILT, f"{problem}.")
            if self.application.is_state_missing:
                self.quarantine.await_snapshot(problem)
        self.snapshots = Snapshots(
            config.node,
            self.core,
            storage,
            self.application,
            self._applier,
            self.quarantine,
            self._timeline,
            self.auditor,
            tick_seconds=config.cluster.tick_ms / 1000,
        )
        self._restorer = Restorer(
            self.core,
            storage,
            self.application,
            self._applier,
            self._entries,
            self.snapshots,
            self.state_repair,
            self.quarantine,
            self._pending_reads,
            self._clock,
            self._read_floor,
        )
        self.space = SpaceGuard(
            config.cluster,
            config.node,
            self.core,
            files.space if files else None,
            memory,
            self.snapshots,
            self.application,
            understands=self._knows_version_4,
            report=self.repairs.report,
        )
        self._restorer.on_restored = self.auditor.restored
        self._proposals = Proposals(
            config.node, self.core, self._entries, self._applier, self.quarantine, self._clock, self.space
        )
        self.announcer = Announcer(config.node, self.core, storage, self.application, self._applier, self._proposals)
        self.admission = Admission(
            config.cluster,
            config.node,
            self.core,
            storage,
            self._timeline,
            self.announcer,
            recovered,
            time,
            draw_entropy,
        )
        self.sampler = Sampler(self.core, self._timeline, self._entries, frame_codec, storage if files else None)
        self._entries.begin_term = self._begin_term
        self.announcer.history = lambda: self.admission.history
        self.announcer.may_announce = lambda: self.auditor.may_announce
        self.slow_disk = SlowDisk(self.core, self._applier.pending, self._pending_reads)
        self.relocation = Relocation(self.core, config.node.node_id, found.moved_addresses)
        self.members = Members(
            config.node.node_id,
            self.core,
            self.admission.directories,
            self._pending_reads,
            self.relocation,
            recovered,
        )
        self.read_rounds = ReadRounds(self.core, self._pending_reads, self.auditor, self.admission, self.quarantine)
        self._wants_commits = False
        self.corruption = CorruptionRepair(
            config.node.node_id,
            config.cluster,
            self.core,
            storage,
            frame_codec,
            self._entries,
            self._applier,
            self.snapshots,
            self._restorer,
            self.quarantine,
            self.repairs,
            self._knows_version_4,
            self.admission.readmission.problem,
        )
        self._preferred_leader = PreferredLeader(config.cluster, config.node, self.core, may_request=self._may_lead)
        replaced = files._replog_replaced if files else None
        self.keeper = Keeper(
            config.node.node_id, replaced, self._applier, self.auditor, self.state_repair, self.snapshots, self.space
        )
        self._peer_messages = PeerMessages(
            self.core,
            self.snapshots,
            self._restorer,
            self.state_repair,
            self.quarantine,
            self.space,
            self._preferred_leader,
            self.auditor,
            self.corruption,
            self.keeper,
        )

    def _may_lead(self, leader: NodeId) -> bool:
        """Whether this follower is fit to request leadership from `leader`."""
        return (
            self._knows_version_4(leader)
            and self.core.membership.is_voter(self.config.node.node_id)
            and self.read_refusal() is None
            and not self.space.is_low
            and self.unapplied_entries <= self.config.node.unapplied_entries_max // 10
        )

    def _knows_version_4(self, node: NodeId) -> bool:
        return self.announcer.knows_version(node, VERSION_4)

    def _takes_part_in_audits(self, node: NodeId) -> bool | None:
        if not self.announcer.is_connected(node):
            return None
        return self.announcer.knows_version(node, VERSION_6) and node not in self.peer_settings.without_audit

    # -- state ------------------------------------------------------------------------------------

    @property
    def applied_index(self) -> Index:
        """The last index applied to the state machine."""
        return self._applier.applied_index

    @property
    def snapshot_meta(self) -> SnapshotMeta | None:
        """The newest durable snapshot."""
        return self.snapshots.meta

    @property
    def fresh_tick(self) -> int | None:
        """The latest tick at which the local state is known to have been current, or None."""
        if self._restorer.is_under_way:
            return None
        ticks = (self.core.fresh_tick(self.applied_index), self._pending_reads.fresh_tick)
        return max((tick for tick in ticks if tick is not None), default=None)

    @property
    def has_work(self) -> bool:
        """Whether another turn is due immediately, even without new inputs."""
        if self.admission.fence is not None:
            return False
        can_apply = bool(self._applier) and self.quarantine.restore_error is None and not self._applier.is_stalled
        return can_apply or self.corruption.is_due or self.core.has_ready()

    @property
    def unapplied_entries(self) -> int:
        """Committed entries that are not applied yet."""
        return self._applier.unapplied_entries

    @property
    def pending_proposals(self) -> int:
        """Proposals that wait for their result."""
        return len(self._applier.pending)

    @property
    def cluster_time(self) -> Time:
        """The cluster time: the leader's clock, or on other nodes the latest applied time."""
        return self._clock.now(self.core.term) if self.core.is_leader else self.application.sessions.time

    def nonce_of(self, term: Term) -> int:
        """The random number with which the leader of `term` began it; 0 if unknown."""
        return next((start.nonce for start in self._timeline.current().starts if start.term == term), 0)

    @property
    def rejected_messages(self) -> int:
        """The number of peer messages that violated the protocol."""
        return self._peer_messages.rejected

    def refusal(self) -> ReplogError | None:
        """Why this node serves no reads at all, whatever a leader confirms; None if it does."""
        if self.admission.fence is not None:
            return NodeStopped(self.admission.fenced)
        if self.members.removed:
            return NodeStopped(f"{self.config.node.node_id} was removed from the membership")
        if self.members.rejection:
            return Unavailable(f"{self.config.node.node_id} may have been removed: {self.members.rejection}")
        return self.quarantine.reason()

    def read_refusal(self) -> ReplogError | None:
        """Why the state must not be read as it is now; None if it may.

        Beside `refusal` these are the reasons that pass by themselves while the cluster works.
        """
        refusal = self.refusal()
        if refusal is not None:
            return refusal
        floor, applied_index = self._read_floor, self._applier.applied_index
        if self._restorer.is_under_way:
            return self._behind("is restoring a snapshot")
        if floor.index is None:
            floor.confirm(applied_index, self.fresh_tick)
        if floor.index is None:
            return self._behind(
                self.corruption.problem
                or "has not caught up with a leader since its start, so its state may be incomplete"
            )
        if applied_index < floor.index:
            return self._behind(f"is replaying its log (at index {applied_index} of {floor.index})")
        if self.auditor.barrier != INDEX_MAX and self._is_unverified():
            return self._behind("is verifying the state that it has built since its start")
        return None

    def _is_unverified(self) -> bool:
        if not self.auditor.trust.is_live and self.fresh_tick is not None:
            self.auditor.caught_up()
        return self.auditor.is_unverified

    def _behind(self, reason: str) -> Unavailable:
        return Unavailable(f"{self.config.node.node_id} {reason}; try again, or use another node")

    def final_mark(self) -> AppliedMark | None:
        """What to persist once the node has stopped, so that it can serve after its next start."""
        return self._read_floor.final_mark(self.applied_index, is_refusing=self.refusal() is not None)

    def final_snapshot(self) -> Callable[[], object] | None:
        """See `Snapshots.final`. A full disk has no space for one, but may for a checkpoint."""
        has_space = self.application.disk_machine is not None or not self.space.is_disk_low
        return self.snapshots.final() if has_space and not self._restorer.is_under_way else None

    def not_leader(self) -> NotLeader:
        """A `NotLeader` error that names the leader, if it is known."""
        return self._proposals.not_leader()

    def check_size(self, payload: bytes) -> None:
        """Called before a command is queued. Raises `ProposalTooLarge`."""
        if len(payload) > self.config.cluster.entry_bytes_max:
            raise ProposalTooLarge(len(payload), self.config.cluster.entry_bytes_max)

    def sample_for(self, peer: Claim) -> None:
        """Sample this log for the comparison with `peer`, before admission is given its claim."""
        is_compared = self.admission.shared_version(peer) >= VERSION_6
        self.admission.sampled(peer.node, self.sampler.samples_for(peer) if is_compared else ())

    def _begin_term(self, term: Term) -> bytes:
        """Sample the end of the log, so that only a follower that lags must request a sample."""
        samples = self.sampler.latest()
        for peer in self.core.peers:
            if self.announcer.knows_version(peer, VERSION_7):
                self.admission.sampled(peer, samples)
        return self.admission.begin_term(term)

    # -- a turn -----------------------------------------------------------------------------------

    def turn(self, inputs: Inputs) -> Iterator[Effect]:
        """Process `inputs`, and yield the effects in the order in which they must be executed."""
        core, applier, admission = self.core, self._applier, self.admission
        if self.members.announced is None:
            yield from self.members.announce()
        if admission.is_due:
            yield from self._settle_admission()
        if admission.fence is not None:
            yield from self._stay_fenced(inputs)
            return
        if inputs.wants_commits is not self._wants_commits:
            self._wants_commits = inputs.wants_commits
            core.want_commits(wanted=inputs.wants_commits)
        if self.space.is_tight:
            inputs.messages = self.space.fitting(inputs.messages)
        if self.corruption.is_rebuilding:
            self.corruption.screen(inputs)
        yield from self._take_in(inputs)
        while core.has_ready():
            yield from self._carry_out(core.ready())
        if self._is_fence_reported:
            return
        if self.corruption.is_due:
            before = self._timeline.last_term, self.corruption.is_rebuilding
            yield from self.corruption.run(inputs.now_ticks)
            while core.has_ready():
                yield from self._carry_out(core.ready())
            if (self._timeline.last_term, self.corruption.is_rebuilding) != before:
                admission.verify_again()
        if applier and self.quarantine.restore_error is None:
            yield from self._apply_some()
            while core.has_ready():
                yield from self._carry_out(core.ready())
        if admission.has_notes:
            yield Persist(admission.add_notes(Write()))
        if admission.recipients:
            yield admission.send_claims()
        self._entries.evict()
        if self._pending_reads:
            if self.auditor.barrier != INDEX_MAX and self._pending_reads.has_reached(applier.applied_index):
                self.auditor.caught_up()
            yield from self._pending_reads.release(self.auditor.readable_index, core)
        if inputs.ticks:
            yield from self._keep_read_floor(inputs.now_ticks)
            yield from self.space.tick(inputs.now_ticks, applier.applied_index)

    def _keep_read_floor(self, now_ticks: int) -> Iterator[Effect]:
        floor, applied_index = self._read_floor, self.applied_index
        if floor.index is None:
            floor.confirm(applied_index, self.fresh_tick)
            floor.tick(now_ticks)
        mark = floor.mark_due(applied_index, now_ticks, is_refusing=self.refusal() is not None)
        if mark is not None:
            yield Persist(Write(applied=mark))

    def _settle_admission(self) -> Iterator[Effect]:
        """Act on what peers' claims have shown, before any more of their messages is processed."""
        admission = self.admission
        yield from admission.settle()
        if admission.fence is None and admission.is_rolled_back:
            yield from admission.renumber()
            self._read_floor.forget(self.read_rounds.now_ticks)
        elif admission.fence is None and (reclaimed := admission.resumption()) is not None:
            yield from admission.resume(reclaimed)
            text = f"no leader could readmit this node; with the members' consent it resumes in term {reclaimed.term}."
            self.repairs.report(RepairKind.MEMBER_READMITTED, text)
        if admission.must_reconnect:
            admission.must_reconnect = False
            admission.generation += 1
            yield from self.members.reconnect()

    def _stay_fenced(self, inputs: Inputs) -> Iterator[Effect]:
        """Fail all requests, and drop peers' messages. New handshakes tell the peers."""
        admission = self.admission
        if admission.is_due:
            yield from self._settle_admission()
        if not self._is_fence_reported:
            self._is_fence_reported = True
            while self.core.has_ready():
                yield from self._carry_out(self.core.ready())
            yield from self._pending_reads.fail(NodeStopped(admission.fenced))
            yield Observe((Fenced(reason=admission.fenced),), self.applied_index)
        for meta, failure in inputs.snapshots_done:
            yield from self.snapshots.on_done(meta, failure)
        asked = [*inputs.waiters, *inputs.reads, *inputs.lease_reads, *inputs.snapshot_requests]
        asked += [each[1] for each in (*inputs.groups, *inputs.requests, *inputs.changes)]
        if asked:
            yield Fail(asked, NodeStopped(admission.fenced))

    def _take_in(self, inputs: Inputs) -> Iterator[Effect]:
        """Feed the inputs to the core: messages first, then ticks, then proposals."""
        core = self.core
        self._clock.observe_time(inputs.now_ms)
        if inputs.now_ticks != self.read_rounds.now_ticks:
            self.read_rounds.now_ticks = inputs.now_ticks
            core.observe_time(inputs.now_ticks)
            self.snapshots.observe_time(inputs.now_ticks)
        if inputs.windows is not None:
            for node, bytes_max in inputs.windows.items():
                core.limit_in_flight(node, bytes_max)
        admission = self.admission
        for message in inputs.messages:
            if type(message) is ClaimMessage:
                self.sample_for(message.claim)
                admission.receive(message)
                continue
            if (message.term != admission.verified_term or admission.refused) and not admission.admits(message):
                continue
            if type(message) is AppendEntries and message.prev_index < self._timeline.last_index:
                admission.check_overlap(message, self._entries)
            if admission.fence is not None:
                break
            if isinstance(message, REPLICA_MESSAGES):
                yield from self._peer_messages.receive(message, self.applied_index)
            else:
                yield from self._peer_messages.give(message, self.applied_index)  # type: ignore[arg-type]
        if admission.fence is not None:
            yield from self._stay_fenced(inputs)
            return
        for peer in inputs.peers_lost:
            core.peer_lost(peer)
            self.snapshots.streams.peer_lost(peer)
        for peer in inputs.peers_down:
            core.peer_down(peer)
        for meta, failure in inputs.snapshots_done:
            yield from self.snapshots.on_done(meta, failure)
        if inputs.ticks:
            core.tick()
            yield from self._on_tick(inputs.now_ticks)
        if inputs.payloads:
            yield from self._proposals.propose(inputs.payloads, inputs.waiters)
        if inputs.groups:
            yield from self._proposals.propose_groups(inputs.groups)
        if inputs.asks:
            yield from take_requests(inputs, self.core, self._pending_reads, self.snapshots, self.refusal)

    def _on_tick(self, now_ticks: int) -> Iterator[Effect]:
        yield from self.snapshots.tick()
        self._clock.is_stopped = self.core.is_leader and not self.core.hears_quorum(self._grace_ticks)
        self.members.tick()
        if self.relocation.addresses:
            yield from self.relocation.tick(self.applied_index, self._applier.membership)
        yield from self.members.announce()
        self.admission.tick(now_ticks, self.application.cluster_version, self.application.sessions.time)
        if (readmitted := self.admission.readmission.tick(now_ticks)) is not None:
            text = f"{readmitted} has returned with a new or restored data directory; readmitted it as a learner."
            self.repairs.report(RepairKind.MEMBER_READMITTED, text)
        self._is_unverified()
        has_state = self.quarantine.restore_error is None and not self.quarantine.state_ahead
        yield from self.auditor.tick(now_ticks, self.snapshots.index, has_state=has_state, fresh_tick=self.fresh_tick)
        yield from self.quarantine.stop_reads()
        self.quarantine.hand_over(now_ticks)
        yield from self.state_repair.tick(now_ticks, self.snapshots.index)
        if self.quarantine.is_restore_due(now_ticks) and (meta := self.snapshots.meta) and not meta.is_checkpoint:
            yield from self._restorer.restore(meta)
        self.corruption.tick()
        if self._applier.membership.epoch and self._is_recovery_uncovered():
            yield from self.snapshots.take_soon()
        if self._preferred_leader.is_active:
            yield from self._preferred_leader.tick()
        yield from self.peer_settings.tick(now_ticks)
        self.core.fresh_tick(self.applied_index)  # prunes completed rounds
        if not self._wants_commits:
            self._entries.release(min(self.applied_index, self.core.replicated_index))
        if self.core.is_leader:
            self.announcer.tick()
            if self.announcer.required_version() >= VERSION_4:
                self.core.take_leases_on_demand()
            self.admission.directories.record()
            self._proposals.tick()
            self._proposals.extend_to(self.auditor.wanted_index)

    def _is_recovery_uncovered(self) -> bool:
        """Corruption before a quorum recovery can be repaired only once a snapshot covers both."""
        node, meta = self.config.node, self.snapshots.meta
        is_covered = meta is not None and meta.membership.epoch >= self._applier.membership.epoch
        return not is_covered and bool(node.snapshot_entries or node.snapshot_bytes)

    # -- one Ready, in the order of its fields ----------------------------------------------------

    def _carry_out(self, ready: Ready) -> Iterator[Effect]:
        """Process `ready` in field order, so that acknowledgements follow their write."""
        admission, write = self.admission, self._entries.prepare_write(ready)
        if write is not None:
            self._timeline.follow(write)
        if admission.recipients and ready.hard_state is None:
            yield admission.send_claims()  # a new leader's must precede its appends
        if ready.messages_before_sync:
            yield Send(self._entries.attach(ready.messages_before_sync))
        if ready.snapshots_to_send:
            yield from self.snapshots.start(ready.snapshots_to_send)
        if write is not None:
            yield Persist(admission.add_notes(write) if admission.has_notes else write)
            if ready.snapshot is not None:
                yield from self._restorer.installed(ready.snapshot)
            self.core.persisted(self.core.last_index)
        if admission.recipients:
            yield admission.send_claims()
        if ready.messages_after_sync:
            yield Send(self._entries.attach(ready.messages_after_sync))
        if ready.committed is not None:
            self._applier.add(*ready.committed)
            self._timeline.committed_index = ready.committed[1]
        if ready.reads:
            yield from self._pending_reads.confirmed(ready.reads)
        if ready.events:
            yield Observe(ready.events, self.applied_index)
            yield from self.members.on_events(ready.events)
            self.announcer.on_events()
        if self._applier.pending and not self.core.is_leader:
            yield from self._applier.pending.interrupt("leadership was lost before the command was committed here")

    def _apply_some(self) -> Iterator[Effect]:
        applier = self._applier
        if self.quarantine.state_ahead:
            resume_state(self.core, self._entries, self.application, applier, self.quarantine)
            if self.quarantine.state_ahead:
                applier.is_stalled = True
                return
        if self.auditor.is_blocked:
            applier.is_stalled = True
            return
        replies: list[Effect] = []
        try:
            replies += applier.apply_some()
        except Exception as error:
            self.auditor.after_turn()
            yield from replies
            if not (isinstance(error, ApplicationOutdated) and self.auditor.can_skip(error)):
                raise
            return
        if self.application.may_change and (replies or self.application.is_durable):  # otherwise a tick records them
            self.auditor.after_turn()
        yield from replies
        self.core.applied(max(applier.applied_index, self.core.applied_index))
        if self.state_repair.wrong_since is not None:
            yield from self.auditor.events()
            yield from self.quarantine.stop_reads()
        if self.snapshots.is_due:
            yield from self.snapshots.take_due()

    def restore_failed(self, error: Exception) -> None:
        """Report that `RestoreState` failed. The driver calls this before resuming the turn."""
        self.quarantine.restore_error = error

    def close(self, error: ReplogError) -> Iterator[Fail]:
        """Fail all waiters when the node stops. Pending proposals have an unknown outcome."""
        if isinstance(error.__cause__, StateCorrupt):
            invalidate_state(self.storage)
        if isinstance(error.__cause__, LocalFailure):
            self.repairs.report(
                RepairKind.LOCAL_FAILURE, f"stopped after index {self.applied_index}: {error.__cause__}"
            )
        for effect in self._applier.pending.interrupt("the node stopped before the command was committed here"):
            effect.error.__cause__ = error
            yield effect
        yield from self._pending_reads.fail(error)
        yield from self.snapshots.close(error)
