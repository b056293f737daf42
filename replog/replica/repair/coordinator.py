"""Takes findings of corruption and peers' repair messages, and acts on them in a turn."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from replog.raft.messages import AppendEntries
from replog.replica.context import ReplicaContext
from replog.replica.effects import DiskWork, Effect, Send, repair_step
from replog.replica.inputs import Inputs
from replog.replica.messages import RepairReply, RepairRequest
from replog.replica.peers.peers import Peers
from replog.replica.repair.disposal import Disposal
from replog.replica.repair.donor import Donor
from replog.replica.repair.files import FileExchange
from replog.replica.repair.holes import Holes
from replog.replica.repair.inquiry import Inquiry
from replog.replica.repair.rebuild import Rebuild
from replog.replica.state import ReplicatedState
from replog.storage.corruption.repairer import Repairer
from replog.storage.corruption.scrub import (
    CorruptHardState,
    CorruptSnapshot,
    CorruptStateFile,
    ScrubFinding,
    SuspectEntries,
)
from replog.storage.data_directory import data_directory_of
from replog.storage.repairs import RepairKind
from replog.text.loggers import named_logger
from replog.types import EntryId, Index, NodeId, SnapshotMeta, Term

logger = named_logger("replog")


class CorruptionRepair:
    """Everything here runs after the turn's writes, when the core's log is the one on the disk.

    Without a `Repairer`, as with a custom `Storage`, it only answers peers.
    """

    def __init__(self, context: ReplicaContext, state: ReplicatedState, peers: Peers) -> None:
        log, storage, snapshots = context.log, context.storage, state.snapshots
        self._agenda = context.agenda
        self._hard_state_problem = peers.admission.readmission.problem
        files = data_directory_of(storage)
        self.repairer = files.repairer if files else None
        self._salvages = self.repairer.salvages if self.repairer is not None else []
        self._replaced = self.repairer.replaced if self.repairer is not None else []
        self.is_rebuilding = bool(self._salvages)
        """The log was split at the start, and still lacks entries that it had."""
        if self.is_rebuilding:
            context.agenda.before_inputs.add(self._screen)
            self._schedule()
        self.problem = ""
        """Names what cannot be repaired; empty if there is nothing."""
        self.scrubs = 0
        """The number of complete scrubs since the start."""
        self._node_id = context.node_id
        self._core = context.core
        self._snapshots = snapshots
        self._state = state
        self._requester = state.requester
        self._arrived: SnapshotMeta | None = None
        """A requested snapshot that `_adopt` has yet to use."""
        self._journal = context.journal
        self._now_ticks = 0
        self._storage = storage
        self._led_term = 0
        """The last term that this process has led."""
        self._requests: dict[NodeId, RepairRequest] = {}
        self._replies: list[RepairReply] = []
        self._findings: list[CorruptSnapshot | CorruptHardState] = []
        self._donor = Donor(context.core, log, self._salvages)
        self._replace_from: Index = 0
        """The index of a corrupt snapshot that has not been replaced yet, or 0."""
        self.files: FileExchange | None = None
        if self.repairer is None:
            return  # the remaining parts exist only with one
        if (state_files := state.application.checkpoints.files) is not None:
            self.files = FileExchange(context, state, state_files, self.repairer, context.capabilities.is_connected)

        def new_inquiry() -> Inquiry:
            return Inquiry(context, self._now_ticks)

        self._holes = Holes(context, self.repairer, state, self._donor, new_inquiry)
        self._rebuild = Rebuild(context, self.repairer, self._donor, new_inquiry(), state.requester)
        self._disposal = Disposal(context, self.repairer, self._donor, new_inquiry())
        if self.repairer.skipped_snapshot_index > snapshots.stored.index:
            self._replace_from = self.repairer.skipped_snapshot_index
        self._is_state_missing = state.restoring.error is not None
        if self._is_state_missing:  # the checkpoint is useless without it
            snapshots.stored.lose()
            self._replace_from = snapshots.stored.index

    # -- state --

    @property
    def is_active(self) -> bool:
        """Whether some corruption is not repaired yet."""
        if self.repairer is None:
            return False
        return bool(self._salvages or self._holes.suspects or self._findings or self._replace_from)

    @property
    def is_repairing_files(self) -> bool:
        """The same for the state machine's files, whose repair needs no work after the writes."""
        return self.files is not None and self.files.repair.is_active

    @property
    def any_problem(self) -> str:
        """`problem`, or that of a state machine's file, with which the node still serves."""
        return self.problem or (self.files.repair.problem if self.files is not None else "")

    # -- inputs --

    def found(self, finding: ScrubFinding) -> None:
        """Note corruption. Call it at any time on the replica's thread."""
        assert self.repairer is not None
        if isinstance(finding, SuspectEntries):
            self._holes.suspects.add(finding.first)
        elif isinstance(finding, CorruptStateFile):
            assert self.files is not None
            self.files.repair.suspect([finding.file])
        else:
            self._findings.append(finding)
        self._schedule()

    def is_corrupt(self, index: Index) -> bool:
        """Whether corruption explains why reading the entry `index` has failed."""
        if self.repairer is None:
            return False
        suspects = self._holes.suspects
        if index not in suspects and self.repairer.find_hole(index) is not None:
            self.found(SuspectEntries(index))
        return index in suspects

    def count_scrub(self) -> None:
        self.scrubs += 1

    def receive(self, message: RepairRequest | RepairReply) -> None:
        core = self._core
        if message.source in core.membership.members or not core.membership.members:
            core.learn_term(message.term)  # snapshots are sent only within a term
        if isinstance(message, RepairRequest):
            self._requests[message.source] = message
        elif (self.is_active or self._replaced) and message.context == core.process_run:
            self._replies.append(message)
        self._schedule()

    def snapshot_arrived(self, meta: SnapshotMeta, *, is_wanted: bool) -> None:
        """Adopt a snapshot that no leader has sent, if it `is_wanted` or replaces corrupt files."""
        if is_wanted or self._requester.corrupt_index:
            self._arrived = meta
            self._schedule()

    def _screen(self, inputs: Inputs) -> Iterable[Effect]:
        """While rebuilding: note who calls, and drop the appends that the repair makes needless."""
        assert self.repairer is not None
        if not self.is_rebuilding:
            return ()
        self._agenda.before_inputs.add(self._screen)
        self._rebuild.inquiry.callers.update(message.source for message in inputs.messages)
        if self._rebuild.holds_back_appends(inputs.now_ticks):
            inputs.messages = [message for message in inputs.messages if type(message) is not AppendEntries]
        return ()

    def tick(self) -> None:
        if self._core.is_leader:
            self._led_term = self._core.term
        is_stuck = bool(self.problem or self._hard_state_problem())
        if self._requester.corrupt_index or self._replaced or self.is_active or is_stuck:
            self._schedule()

    # -- a turn --

    def _schedule(self) -> None:
        self._agenda.after_writes.add(self._run)

    def _run(self, inputs: Inputs) -> Iterator[Effect]:
        """Answer peers and advance the repairs. The core must have no `Ready`, and may get one."""
        self._now_ticks = now_ticks = inputs.now_ticks
        requests, self._requests = self._requests, {}
        if requests:
            yield Send([self._answer(request) for request in requests.values()])
        if self.repairer is None:
            return
        holes, rebuild = self._holes, self._rebuild
        self._requester.expire(now_ticks)
        if (arrived := self._arrived) is not None:
            self._arrived = None
            yield from self._adopt(self.repairer, arrived)
            self._schedule()
            return
        replies, self._replies = self._replies, []
        yield from self._repair_files()
        if holes.suspects:
            yield from holes.step(replies, now_ticks)
            if holes.has_progressed:
                self._schedule()
        if self.is_rebuilding:
            yield from rebuild.step(replies, now_ticks)
            self.is_rebuilding = bool(self._salvages)
            if rebuild.has_progressed:
                self._schedule()
        if self._replaced and not self.is_rebuilding:
            yield from self._disposal.step(replies, now_ticks)
            if not (self._replaced or self._salvages or self._disposal.is_in_doubt):
                rebuild.report_repaired()
        problem = self._hard_state_problem() or holes.problem or rebuild.problem(now_ticks)
        if problem and problem != self.problem:
            logger.error("%s: %s", self._node_id, problem)
        self.problem = problem

    def _adopt(self, repairer: Repairer, meta: SnapshotMeta) -> Iterator[Effect]:
        """Take one step in using a snapshot. It is all committed, so that needs no leader."""
        core = self._core
        if not repairer.has_received(meta) or meta.index < self._snapshots.stored.index or meta.term > core.term:
            return
        if meta.index > core.committed_index:
            if core.holds(EntryId(meta.term, meta.index)):
                self._arrived = meta  # the core's `Ready` must come first
            core.adopt_snapshot(meta)
        elif meta.index + 1 >= core.first_index:
            yield repair_step(repairer.publish_received, meta)
            yield from self._state.installed(meta)
            core.compacted(core.first_index, meta)

    def _answer(self, request: RepairRequest) -> RepairReply:
        core = self._core
        frames, lineage = self._donor.find(request.first_index, request.last_index, request.lineage)
        if frames is None:
            core.peer_lost(request.source)  # as its leader, find out anew where its log ends
        return RepairReply(
            source=self._node_id,
            target=request.source,
            term=core.term,
            context=request.context,
            first_index=request.first_index,
            frames=frames.buffer if frames is not None else b"",
            lineage=lineage,
            snapshot_index=self._snapshots.stored.index,
            last=core.last_entry,
            is_leader=self._has_led_last_term(self._led_term),
            was_leader=self._has_led_last_term(self._storage.recovered.led_term),
            is_damaged=core.lost_index >= request.first_index,
            membership=core.membership,
        )

    def _has_led_last_term(self, led_term: Term) -> bool:
        """Whether the log has every entry that was committed up to the term of its last one.

        A leader commits only entries that it has synced itself, so that survives a crash.
        """
        core = self._core
        return 0 < led_term == core.last_entry.term and not core.may_have_lost_entries

    def _repair_files(self) -> Iterator[Effect]:
        """Replace corrupt snapshots, and a corrupt hard state."""
        snapshots, repairer, report = self._snapshots, self.repairer, self._journal.report
        assert repairer is not None
        while (
            self._findings and not snapshots.stored.is_writing
        ):  # its compaction relies on the snapshots that are there
            match self._findings.pop():
                case CorruptHardState(reason):
                    yield repair_step(repairer.rewrite_hard_state)
                    report(RepairKind.HARD_STATE_REPAIRED, f"{reason}. Wrote it again from memory. Check the disk.")
                case CorruptSnapshot(meta, reason) if repairer.has_snapshot(meta):
                    yield repair_step(repairer.set_aside, meta)
                    report(RepairKind.SNAPSHOT_DAMAGED, f"{reason}. It is no longer used. Check the disk.")
                    if meta.index == snapshots.stored.index:
                        snapshots.stored.lose()
                        self._replace_from = meta.index
                    else:
                        yield DiskWork(repairer.prune_evidence)
                case _:
                    pass
        if not self._replace_from:
            return
        if snapshots.stored.index >= self._replace_from and not snapshots.stored.is_lost:
            text = f"replaced the corrupt snapshot at index {self._replace_from} with one at {snapshots.stored.index}."
            if self._is_state_missing:
                text, self._is_state_missing = (
                    f"received the state at index {snapshots.stored.index} from a peer.",
                    False,
                )
            report(RepairKind.SNAPSHOT_REPLACED, text)
            self._replace_from = 0
            yield DiskWork(repairer.prune_evidence)
        elif self._state.restoring.error is not None:
            yield from self._requester.want(self._replace_from, sorted(self._core.peers), self._now_ticks)
        elif self._state.applier.applied_index >= self._replace_from:
            yield from snapshots.take_soon()
