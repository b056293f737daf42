"""`Replica`: the core, log, state machine and pending requests of one node, driven synchronously.

This is the only place that orders sending, syncing and applying. A turn feeds the inputs to the
core, and then processes each `Ready`::

    send messages that do not depend on the write    Send
    write and sync                                   Append or Persist
    send votes and acknowledgements                  Send
    apply committed entries                          Reply
    complete reads                                   Resolve

`Replica.turn` is a generator of these effects, which the driver executes in order. A write that
only adds entries is an `Append`, and may end during a later turn. Until then the messages that
depend on it are held back, and the core neither counts its entries nor lets them be applied. Any
other write is a barrier: the turn waits for all appends, and then for that write.

A turn applies a bounded amount, so that heartbeats stay on time during a long replay. `has_work`
says that another turn is due immediately.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from replog.config import ClusterConfig, NodeConfig
from replog.errors import LocalFailure, NodeStopped, NotLeader, ProposalTooLarge, ReplogError, Unavailable
from replog.raft.events import Event
from replog.raft.messages import AppendEntries, CoreMessage
from replog.replica.agenda import Job
from replog.replica.application import Application
from replog.replica.audit.trust import Use
from replog.replica.capabilities import Capabilities
from replog.replica.clock import grace_ms
from replog.replica.context import ReplicaContext
from replog.replica.disk_space import SpaceGuard
from replog.replica.effects import (
    Append,
    AwaitAppends,
    Effect,
    Fail,
    Fenced,
    MessageRejected,
    Observe,
    Persist,
    Resolve,
    Send,
    Waiter,
)
from replog.replica.inputs import Inputs
from replog.replica.log.clock_records import ClockRecords
from replog.replica.log.entries import Entries
from replog.replica.memory import Memory, Meter
from replog.replica.messages import (
    REPLICA_MESSAGES,
    AuditReport,
    ClaimMessage,
    FileReply,
    FileRequest,
    LeaderPriority,
    LeadershipRequest,
    LowSpace,
    MemberIntent,
    Message,
    RepairReply,
    RepairRequest,
    ReplicaMessage,
    SnapshotChunk,
    SnapshotChunkReply,
    SnapshotRequest,
    StandbyAccepted,
)
from replog.replica.peers.announcer import Announcer
from replog.replica.peers.peers import Peers
from replog.replica.peers.preferred_leader import PreferredLeader
from replog.replica.peers.priorities import Priorities
from replog.replica.peers.stragglers import STUCK_TIMEOUTS, Stragglers
from replog.replica.proposals import Proposals
from replog.replica.read_rounds import ReadRounds
from replog.replica.repair.coordinator import CorruptionRepair
from replog.replica.repair.receiver import IncomingSnapshots
from replog.replica.rollout.coordinator import Rollout
from replog.replica.start import initial_applied_index, start_core
from replog.replica.state import ReplicatedState
from replog.storage.changes import AppliedMark
from replog.storage.interface import Storage
from replog.storage.repairs import RepairKind
from replog.types import Index, NodeId, Term, Time


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaConfig:
    """The settings of a replica."""

    cluster: ClusterConfig
    node: NodeConfig


class Replica:
    """One member of a cluster. Only its driver may call it, and never concurrently."""

    def __init__(
        self,
        config: ReplicaConfig,
        *,
        storage: Storage,
        application: Application,
        draw_timeout: Callable[[], int],
        on_suspect_snapshot: Callable[[], None],
        random_bits: Callable[[], int] = int,
        unix_ms: Callable[[], int] | None = None,
        meter: Meter | None = None,
    ) -> None:
        """`application` must be at `initial_applied_index(storage, application)`.

        `on_suspect_snapshot` is called when a transfer has failed in a way that a corrupt snapshot
        file on this node would explain.

        `random_bits` adds random bits to history ids and nonces, which otherwise follow from the
        directory and the timeouts. `unix_ms` is the wall clock that replicated objects get.
        """
        cluster, node, found = config.cluster, config.node, storage.recovered
        self.config = config
        self.storage = storage
        self.application = application
        self.rejected_messages = 0
        """The number of peer messages that violated the protocol."""
        self._unstarted: Inputs | None = None
        """The inputs of the current turn, until it reaches their proposals and other requests."""
        self._is_fence_reported = self._wants_commits = self._is_new_leader = False
        self._grace_ticks = grace_ms(cluster) // cluster.tick_ms
        self._commit_progress: tuple[Index, int] = (0, 0)
        """The commit index, and the last tick at which it had risen or covered the whole log."""
        self._apply_goal: tuple[Index, int] = (0, 0)
        """A commit index and its tick, which are renewed once that index has been applied."""
        self.established_term: Term = 0
        """The latest term in which this node has led, and has committed an entry."""

        applied_index, memory = initial_applied_index(storage, application), Memory(meter)
        self.core = core = start_core(cluster, node, found, applied_index, draw_timeout)
        self.log = log = Entries(cluster, memory.fitted(node), storage, application.sessions.time, self._is_corrupt)
        self.capabilities = Capabilities(node, storage, application)
        context = ReplicaContext(cluster, node, core, log, self.capabilities)
        self.repairs, self._agenda = context.journal, context.agenda
        self.state = state = ReplicatedState(context, application, applied_index, on_suspect_snapshot)
        self.space = space = SpaceGuard(context, memory, state)
        self._stragglers = Stragglers(context.core, STUCK_TIMEOUTS * context.cluster.election_timeout_ticks_max)
        self.peers = peers = Peers(context, state, random_bits)
        self.admission = peers.admission
        clock_records = None
        if unix_ms is not None and application.needs_wall_clock:
            clock_records = ClockRecords(self.capabilities, unix_ms, random_bits)
        self._proposals = Proposals(context, state, space, peers.admission, clock_records)
        self._encode_own = self._proposals.encode_own
        self.announcer = Announcer(context, state, self._proposals, peers.admission.identity)
        self.corruption = CorruptionRepair(context, state, peers)
        self.receiver = IncomingSnapshots(context, state, space, self.corruption, self._deliver)
        self.rollout = Rollout(context, state, self._proposals)
        self.read_rounds = ReadRounds(core, state, peers.admission)
        self._preferred_leader = PreferredLeader(context, may_request=self._may_ask_to_lead)
        self._priorities = Priorities(context, self.state.applier, is_fit=self._is_fit_to_lead)
        if application.start.problem:
            self.repairs.report(RepairKind.STATE_REBUILT, f"{application.start.problem}.")

    def _is_corrupt(self, index: Index) -> bool:
        """The log asks the repair, which is built after it because it reads the log itself."""
        return self.corruption.is_corrupt(index)

    def reconfigure(self, config: NodeConfig) -> None:
        """Adopt the settings that can change while the node runs."""
        self.state.snapshots.reconfigure(config)
        self._preferred_leader.reconfigure(config)
        self._priorities.reconfigure(config)

    def after_writes(self, job: Job) -> None:
        """Run `job` once, when the log on the disk is that of the core."""
        self._agenda.after_writes.add(job)

    # -- a turn -----------------------------------------------------------------------------------

    def turn(self, inputs: Inputs) -> Iterator[Effect]:
        """Process `inputs`, and yield the effects in the order in which they must be executed."""
        state, identity, claims, agenda = self.state, self.admission.identity, self.admission.claims, self._agenda
        self._unstarted = inputs
        if agenda.before_inputs:
            yield from agenda.before_inputs.run(inputs)
        if identity.is_due:
            yield from self._await_appends()  # no acknowledgement may be held while the identity changes
            yield from self.peers.settle(self.read_rounds.now_ticks)
        if identity.fence is None:
            self._observe(inputs)
            if inputs.messages:
                yield from self._receive(inputs.messages)
        if identity.fence is not None:
            yield from self._stay_fenced(inputs)
            return
        if inputs.pulses or inputs.peers_lost or inputs.peers_down or inputs.snapshots_done:
            yield from self._take_reports(inputs)
        if inputs.ticks:
            yield from self._tick(inputs)
        self._unstarted = None  # nothing waits for the disk from here to `_carry_out`
        if inputs.payloads:
            yield from self._proposals.propose([(inputs.payloads, inputs.waiters, None)])
        if inputs.groups:
            yield from self._proposals.propose_groups(inputs.groups)
        if inputs.reads or inputs.lease_reads or inputs.requests or inputs.changes or inputs.snapshot_requests:
            yield from self._take_requests(inputs)
        yield from self._carry_out()
        if agenda.after_writes:
            yield from self._run_after_writes(inputs)
        if state.applier.unapplied_entries:
            backlog, core = self._priorities.backlog, self.core
            if backlog.is_long and not core.is_leader and backlog.waits_for_election(inputs, core):
                state.applier.stall()
            else:
                yield from state.apply_some()
        if identity.has_notes:
            yield Persist(identity.take_notes())
        if claims.recipients:
            yield claims.send_claims()
        if self.log.is_too_full:
            self.log.evict()
        if state.reads:
            yield from state.release_reads()
        if inputs.ticks:
            yield from state.keep_floor(inputs.now_ticks, is_refusing=self.refusal() is not None)
            yield from self.space.tick(inputs.now_ticks, self.applied_index)

    def _carry_out(self) -> Iterator[Effect]:
        """Process each `Ready` in field order, so that acknowledgements follow their write."""
        core, log, state = self.core, self.log, self.state
        identity, claims = self.admission.identity, self.admission.claims
        unsynced = log.unsynced
        if unsynced:
            yield from self._finish_appends()
        while core.has_ready():
            if unsynced and (core.needs_barrier or identity.has_notes):
                yield from self._await_appends()
            ready = core.ready()
            write, write_end = log.prepare_write(ready, self._encode_own), core.last_index
            if claims.recipients and ready.hard_state is None:
                yield claims.send_claims()  # a new leader's must precede its appends
            if ready.messages_before_sync:
                yield Send(log.attach(ready.messages_before_sync))
            if ready.snapshots_to_send:
                yield from state.snapshots.supplier.start(ready.snapshots_to_send)
            if write is None:
                pass
            elif write.hard_state or write.install or write.discard_from is not None or identity.has_notes:
                yield Persist(replace(write, notes=identity.take_notes()) if identity.has_notes else write)
                if ready.snapshot is not None:
                    yield from state.installed(ready.snapshot)
                core.persisted(write_end)
            else:
                yield (append := Append(write, write_end))
                if append.is_durable and not unsynced:
                    core.persisted(write_end)
                else:
                    unsynced.append(append)
            if claims.recipients:
                yield claims.send_claims()
            if messages := unsynced.hold(ready.messages_after_sync) if unsynced else ready.messages_after_sync:
                yield Send(log.attach(messages))
            if ready.committed is not None:
                state.applier.add(*ready.committed)
                log.timeline.commit(ready.committed[1])
                if self._is_new_leader:
                    self._note_leadership()
            if ready.reads:
                yield from state.reads.confirmed(ready.reads)
            if ready.events:
                yield from self._on_events(ready.events)

    def _finish_appends(self) -> Iterator[Effect]:
        """Tell the core which appends have become durable, and send what has waited for them."""
        unsynced = self.log.unsynced
        if index := unsynced.pop_durable():
            self.core.persisted(index)
            if messages := unsynced.release(index, wants_commit=self._wants_commits):
                yield Send(messages)

    def _await_appends(self) -> Iterator[Effect]:
        """Wait until all appends are durable, and finish them. The core may then have a `Ready`."""
        if self.log.unsynced:
            yield AwaitAppends()
            yield from self._finish_appends()

    def _on_events(self, events: Sequence[Event]) -> Iterator[Effect]:
        yield Observe(events, self.applied_index)
        yield from self.peers.members.on_events(events)
        self.announcer.on_events()
        self._note_leadership()
        if not self.core.is_leader:  # every change of role is an event
            yield from self.state.applier.pending.interrupt("leadership was lost before the command was committed here")
            yield from self._proposals.release()  # before later commands are forwarded

    def _note_leadership(self) -> None:
        core = self.core
        if core.is_leader and core.term_at(core.committed_index) == core.term:
            self.established_term = core.term
        self._is_new_leader = core.is_leader and self.established_term != core.term

    def _observe(self, inputs: Inputs) -> None:
        """Pass on what the driver has measured."""
        self.log.clock.observe_time(inputs.now_ms)
        if inputs.wants_commits is not self._wants_commits:
            self._wants_commits = inputs.wants_commits
            self.core.want_commits(wanted=inputs.wants_commits)
        if inputs.now_ticks != self.read_rounds.now_ticks:
            self.read_rounds.observe_time(inputs.now_ticks)
            self.core.observe_time(inputs.now_ticks)
            self.state.snapshots.observe_time(inputs.now_ticks)
        if inputs.windows is not None:
            for node, bytes_max in inputs.windows.items():
                self.core.limit_in_flight(node, bytes_max)

    def _receive(self, messages: Sequence[Message]) -> Iterator[Effect]:
        admission, leaders = self.admission, self.admission.leaders
        for message in messages:
            if type(message) is ClaimMessage:
                admission.claims.sample_for(message.claim)
                admission.judge.receive(message)
                continue
            if (message.term != leaders.verified_term or leaders.refused) and not leaders.admits(message):
                continue
            if self.rollout.is_draining and type(message) is AppendEntries:
                continue
            if type(message) is AppendEntries and message.prev_index < self.log.timeline.last_index:
                leaders.check_overlap(message, self.log)
            if admission.identity.fence is not None:
                return
            if isinstance(message, REPLICA_MESSAGES):
                yield from self._dispatch(message)
            else:
                yield from self._deliver(message)  # type: ignore[arg-type]

    def _deliver(self, message: CoreMessage) -> Iterable[Effect]:
        """Pass a message to the core. An invalid one is reported and dropped."""
        try:
            self.core.receive(message)
        except ReplogError as error:
            self.rejected_messages += 1
            return [Observe((MessageRejected(source=message.source, reason=str(error)),), self.applied_index)]
        return ()

    def _dispatch(self, message: ReplicaMessage) -> Iterator[Effect]:
        match message:
            case AuditReport():
                self.rollout.receive(message.source, message.report.code)
                self.peers.fitness.reported(message.source, message.report.code)
                yield from self.state.auditor.receive(message)
                yield from self.state.quarantine.stop_reads()
            case SnapshotChunk():
                yield from self.receiver.receive(message)
            case SnapshotChunkReply():
                self.receiver.resumption.on_reply(message)
                yield from self.state.snapshots.streams.on_reply(message)
            case SnapshotRequest():
                yield from self.state.snapshots.supplier.on_request(message)
            case RepairRequest() | RepairReply():
                self.corruption.receive(message)
            case FileRequest() | FileReply():
                if self.corruption.files is not None:
                    yield from self.corruption.files.receive(message)
            case LeaderPriority():
                self._priorities.receive(message.source, message.priority, has_backlog=message.has_backlog)
            case LeadershipRequest():
                self._priorities.receive(message.source, message.priority)
                self._preferred_leader.receive(message)
            case MemberIntent() | StandbyAccepted():
                yield from self.peers.replacement.receive(message)
            case LowSpace():
                self.space.peer_is_low(message.source)
                self.peers.fitness.complained(message.source, "is low on disk space or memory")

    def _take_reports(self, inputs: Inputs) -> Iterator[Effect]:
        for peer, pulse in (inputs.pulses or {}).items():
            # Like its messages, a leader's pulses count only once its history has been verified.
            is_verified = pulse.leader != peer or pulse.term == self.admission.leaders.verified_term
            if is_verified and peer not in self.admission.leaders.refused:
                self.core.peer_busy(peer, pulse.term, pulse.leader, pulse.committed_index)
            if pulse.is_receiving:
                self.state.snapshots.streams.peer_is_receiving(peer)
        for peer in inputs.peers_lost:
            self.core.peer_lost(peer)
            self.state.snapshots.streams.peer_lost(peer)
            if self.corruption.files is not None:
                self.corruption.files.fetcher.peer_lost(peer)
        for peer in inputs.peers_down:
            self.core.peer_down(peer)
        for meta, failure in inputs.snapshots_done:
            yield from self.state.snapshots.on_done(meta, failure)

    def _tick(self, inputs: Inputs) -> Iterator[Effect]:
        core, state = self.core, self.state
        core.tick()
        yield from state.snapshots.tick()
        yield from self.rollout.tick(inputs.now_ticks)
        if self._proposals.held:
            yield from self._proposals.release()
        if core.committed_index != self._commit_progress[0] or core.committed_index == core.last_index:
            self._commit_progress = core.committed_index, inputs.now_ticks
        if state.applier.applied_index >= self._apply_goal[0]:
            self._apply_goal = self._commit_progress[0], inputs.now_ticks
        # No lease can be renewed while commands are held back, uncommitted or unapplied, so none
        # may expire. The clock runs anew for each goal, so a lasting backlog only slows it down.
        is_stalled = core.is_leader and (
            self._proposals.must_hold
            or not core.hears_quorum(self._grace_ticks)
            or inputs.now_ticks - self._commit_progress[1] > self._grace_ticks
            or inputs.now_ticks - self._apply_goal[1] > 3 * self._grace_ticks
        )
        self.log.clock.set_stopped(is_stopped=is_stalled)
        yield from self.peers.tick(inputs.now_ticks)
        yield from state.tick(inputs.now_ticks, self.rollout)
        self.corruption.tick()
        self._stragglers.tick()
        stuck = self.stuck_voters()
        core.set_stuck_voters(stuck, full=self.space.low_nodes() if stuck else ())
        if self.corruption.files is not None:
            yield from self.corruption.files.tick(inputs)
        if state.applier.unapplied_entries:
            self._priorities.watch_backlog()
        yield from self._agenda.on_tick.run(inputs)
        core.fresh_tick(self.applied_index)  # prunes completed rounds
        if not self._wants_commits:
            self.log.release(min(self.applied_index, core.replicated_index))
        if core.is_leader:
            self.announcer.tick()
            self.peers.log_changes()
            self._proposals.tick()
            self._proposals.extend_to(state.auditor.wanted_index)

    def _take_requests(self, inputs: Inputs) -> Iterator[Effect]:
        core, state = self.core, self.state
        for call, waiter in inputs.requests:
            try:
                value = call()
            except ReplogError as error:
                yield Fail([waiter], error)
            else:
                yield Resolve([waiter], value)
        for change, waiter in inputs.changes:
            try:
                state.reads.add_change(change(), waiter)
            except ReplogError as error:
                yield Fail([waiter], error)
        if inputs.snapshot_requests:
            yield from state.snapshots.request(inputs.snapshot_requests)
        for waiters, verb in ((inputs.reads, core.read_index), (inputs.lease_reads, core.lease_read)):
            if waiters:
                reason = self.refusal()
                if reason is None:
                    yield from state.reads.begin_read(waiters, verb, inputs.now_ticks)
                else:
                    yield Fail(waiters, reason)

    def _run_after_writes(self, inputs: Inputs) -> Iterator[Effect]:
        while self.log.unsynced:
            yield from self._await_appends()
            yield from self._carry_out()
        before = self.log.timeline.last_term, self.corruption.is_rebuilding
        yield from self._agenda.after_writes.run(inputs)
        yield from self._carry_out()
        if (self.log.timeline.last_term, self.corruption.is_rebuilding) != before:
            self.admission.leaders.verify_again()  # a repair has changed the log that the leader's was compared with

    def _stay_fenced(self, inputs: Inputs) -> Iterator[Effect]:
        """Fail all requests, and drop peers' messages. New handshakes tell the peers."""
        identity = self.admission.identity
        if identity.is_due:
            yield from self.peers.settle(self.read_rounds.now_ticks)
        if not self._is_fence_reported:
            self._is_fence_reported = True
            yield from self._carry_out()
            yield from self.state.reads.fail(NodeStopped(identity.fenced))
            yield from self._proposals.release(NodeStopped(identity.fenced))
            yield Observe((Fenced(reason=identity.fenced),), self.applied_index)
        for meta, failure in inputs.snapshots_done:
            yield from self.state.snapshots.on_done(meta, failure)
        if waiters := inputs.all_waiters():
            yield Fail(waiters, NodeStopped(identity.fenced))

    # -- while a turn waits for the disk: nothing here may depend on that write --------------------

    def take_unstarted(self) -> Inputs:
        """Remove the requests that this turn has not reached. The caller must fail them."""
        return Inputs() if self._unstarted is None else self._unstarted.take_requests()

    def proposal_waiters(self) -> Iterator[Waiter]:
        """Yield the waiter of each `CommandGroup` that this replica has taken and not answered."""
        if (unstarted := self._unstarted) is not None:
            yield from [unstarted.waiters] if unstarted.waiters else ()
            yield from (waiter for _, waiter, _ in unstarted.groups)
        yield from (waiter for groups in self._proposals.held for _, waiter, _ in groups)
        yield from (run.waiter for run in self.state.applier.pending.runs)

    def fail_pending(self) -> Iterator[Fail]:
        """Fail all requests that are waiting for this disk."""
        yield from self.state.applier.pending.interrupt("the disk stalled before the command was committed here")
        yield from self._proposals.release(NotLeader())
        yield from self.state.reads.fail_reads(
            Unavailable("the disk stalled before the read was confirmed; try another node")
        )

    # -- status -----------------------------------------------------------------------------------

    @property
    def applied_index(self) -> Index:
        return self.state.applier.applied_index

    @property
    def has_work(self) -> bool:
        """Whether another turn is due immediately, even without new inputs."""
        if self.admission.identity.fence is not None:
            return False
        applier = self.state.applier
        if applier.unapplied_entries and not applier.is_stalled and self.state.restoring.error is None:
            return True
        if (unsynced := self.log.unsynced) and unsynced[0].is_durable:
            return True
        return True if self._agenda.after_writes else self.core.has_ready()

    @property
    def cluster_time(self) -> Time:
        """The cluster time: the leader's clock, or on other nodes the latest applied time."""
        return self.log.clock.now(self.core.term) if self.core.is_leader else self.application.sessions.time

    def nonce_of(self, term: Term) -> int:
        """The random number with which the leader of `term` began it; 0 if unknown."""
        return next((start.nonce for start in self.log.timeline.current().starts if start.term == term), 0)

    def refusal(self) -> ReplogError | None:
        """Why this node serves no reads at all, whatever a leader confirms; None if it does."""
        if self.admission.identity.fence is not None:
            return NodeStopped(self.admission.identity.fenced)
        if self.peers.members.removed:
            return NodeStopped(f"{self.config.node.node_id} was removed from the membership")
        if self.peers.members.rejection:
            return Unavailable(f"{self.config.node.node_id} may have been removed: {self.peers.members.rejection}")
        return self.state.quarantine.reason()

    def read_refusal(self) -> ReplogError | None:
        """Why the state must not be read as it is now; None if it may.

        Beside `refusal` these are the reasons that pass by themselves while the cluster works.
        """
        refusal = self.refusal()
        if refusal is not None:
            return refusal
        lag = self.state.lag(self.corruption.problem)
        return Unavailable(f"{self.config.node.node_id} {lag}; try again, or use another node") if lag else None

    def _may_ask_to_lead(self, leader: NodeId) -> bool:
        return self.capabilities.is_connected(leader) and self._is_fit_to_lead()

    def _is_fit_to_lead(self) -> bool:
        return (
            self.core.membership.is_voter(self.config.node.node_id)
            and not self.rollout.is_stopping
            and self.read_refusal() is None
            and self.state.trust.allows(Use.PROPOSE)
            and not self.space.is_low
            and self.state.applier.unapplied_entries <= self.config.node.unapplied_entries_max // 10
        )

    def stuck_voters(self) -> tuple[NodeId, ...]:
        """On the leader: the voters that respond, but cannot help to commit a write."""
        if not self.core.is_leader:
            return ()
        return tuple(sorted((self._stragglers.nodes() | self.space.low_nodes()) & self.core.membership.all_voters))

    def not_leader(self) -> NotLeader:
        """A `NotLeader` error that names the leader, if it is known."""
        return self._proposals.not_leader()

    def check_size(self, payload: bytes) -> None:
        """Called before a command is queued. Raises `ProposalTooLarge`."""
        if len(payload) > self.config.cluster.entry_bytes_max:
            raise ProposalTooLarge(len(payload), self.config.cluster.entry_bytes_max)

    # -- stopping ---------------------------------------------------------------------------------

    def final_mark(self) -> AppliedMark | None:
        """What to persist once the node has stopped, so that it can serve after its next start."""
        return self.state.floor.final_mark(self.applied_index, is_refusing=self.refusal() is not None)

    def final_snapshot(self) -> Callable[[], object] | None:
        """See `Snapshots.final`. A full disk has no space for one, but may for a checkpoint."""
        has_space = self.application.disk_machine is not None or not self.space.is_disk_low
        return self.state.snapshots.final() if has_space and self.state.restoring.snapshot is None else None

    def close(self, error: ReplogError) -> Iterator[Fail]:
        """Fail all waiters when the node stops. Pending proposals have an unknown outcome."""
        if isinstance(error.__cause__, LocalFailure):
            self.repairs.report(
                RepairKind.LOCAL_FAILURE, f"stopped after index {self.applied_index}: {error.__cause__}"
            )
        for effect in self.state.applier.pending.interrupt("the node stopped before the command was committed here"):
            effect.error.__cause__ = error
            yield effect
        yield from self._proposals.release(error)
        yield from self.state.reads.fail(error)
        yield from self.state.snapshots.close(error)
