"""`Joiner`: asks the seeds in rounds, until its node is a member.

It runs while the node has no data, and for as long as it has a `JoinRecord`. The record is written
before the node asks to join, and removed once its membership is committed. So a node asks again if
a leader has sent it entries and then lost the change that added it, but a removed member does not.

The record is written on the event loop, so that no other call comes between a check and its effect.
That happens a few times in the life of a node, before it serves.
"""

from __future__ import annotations

import asyncio
import secrets
from typing import Final

from replog.config import VOTERS_MAX, NodeConfig
from replog.errors import ConfigError, ReplogError
from replog.net.scheduling import cancel_and_wait
from replog.node.group import Group
from replog.node.joining import founding
from replog.node.joining.profile import Profile, View
from replog.node.joining.search import search_members
from replog.node.joining.seeds import Seeds
from replog.node.machine_kind.peers import machine_name
from replog.replica.admission.status import REMEDY_TIMEOUTS
from replog.replica.log.entries import range_with_memberships
from replog.replica.replica import Replica
from replog.rpc import methods
from replog.storage.codec import encode_membership
from replog.storage.data_directory import data_directory_of
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.interface import Storage
from replog.storage.join_record import NO_RECORD, JoinRecord, JoinRecordFile, Pledge
from replog.system import random
from replog.text.loggers import named_logger
from replog.transport.handshake import ReplicaHandshake
from replog.types import EntryKind, Membership

logger = named_logger("replog")

_PAUSE_SECONDS_MIN: Final = 0.1
_PAUSE_SECONDS_MAX: Final = 2.0
"""The pause between rounds doubles up to this while their outcome stays the same."""
_POLL_SECONDS: Final = 0.05
_TIMEOUT_SECONDS_MIN: Final = 2.0
"""Founding counts an election timeout as at least this long, since members redial once a second."""
_ERRORS_SHOWN_MAX: Final = 3
_RECOVER: Final = "if a majority has lost its data, see `replog recover DATA_DIR`"
_START_OVER: Final = "if it is lost for good, stop all empty nodes and run `replog reset DATA_DIR --yes` on each"


def _knows_cluster(replica: Replica) -> bool:
    """Whether the node has or had data, or has had a handshake with a peer that does."""
    return replica.admission.identity.knows_cluster


def _has_data(replica: Replica) -> bool:
    return bool(replica.core.persisted_index or replica.storage.recovered.salvaged_upto)


class Joiner:
    """The part of a node that finds or founds its cluster. Every node has one, for `profile`."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._config = group.config
        self.seeds = Seeds(group.config)
        self._handshake: ReplicaHandshake | None = None
        self._file: JoinRecordFile | None = None
        self._record = NO_RECORD
        """What the file holds."""
        self._proposal = 0
        self._obstacle = "it has not asked its seeds" if group.config.join else "it has no seeds"
        """Why the node did not want to pledge after its latest round."""
        self._is_confirmed = False
        """The leader has reported that this node's membership is committed."""
        self._outcome = "asking the seeds"
        self._stalled: tuple[str, float] | None = None
        """The reason to wait that the latest round has found, and since when it has applied."""
        self._task: asyncio.Task[None] | None = None
        self._search: asyncio.Task[None] | None = None

    def anchor(self, config: NodeConfig) -> None:
        """Adopt the settings with absolute paths, for the certificates."""
        self.seeds = Seeds(config)

    def _address(self) -> str:
        """The advertised address; empty before `open`."""
        return self._handshake.address if self._handshake is not None else ""

    def open(self, storage: Storage, handshake: ReplicaHandshake) -> None:
        """Raises `StorageError` or `ConfigError`."""
        self._handshake = handshake
        if directory := data_directory_of(storage):
            self._file = directory.join_record
            self._record = self._file.load()
        elif self._config.join:
            raise ConfigError("join", self._config.join, "no value, because this node has no data directory")

    def start(self) -> None:
        if self._record != NO_RECORD or (self._config.join and not self._is_done()):
            name = f"replog-join-{self._config.node_id}"
            self._task = asyncio.get_running_loop().create_task(self._run(), name=name)
        self._search = asyncio.get_running_loop().create_task(
            search_members(self._group, self.profile), name=f"replog-search-{self._config.node_id}"
        )

    async def stop(self) -> None:
        await cancel_and_wait(self._task)
        await cancel_and_wait(self._search)

    @property
    def waiting_for(self) -> str:
        """Why this node, which has seeds, is not a member yet; otherwise empty."""
        is_joining = self._config.join and self._task is not None and not self._task.done() and not self._is_done()
        return f"joining: {self._outcome}" if is_joining else ""

    def awaited_promotion(self) -> str:
        """Why this node, which is otherwise ready, does not count as ready yet; empty if it does.

        A supervisor stops the next machine once this one is ready. If this one had no vote by then,
        and no promise of one, two voters would be missing.
        """
        config, core, peers = self._config, self._replica.core, self._replica.peers
        if not (config.join and config.auto_promote and config.auto_replace):
            return ""
        membership = core.membership_at(core.committed_index)
        member = membership.members.get(config.node_id)
        has_vote = config.node_id in (membership.voters_outgoing or membership.voters)
        if has_vote:
            return ""
        is_spare = len(membership.voters) >= VOTERS_MAX and all(map(peers.intents.is_connected, membership.all_voters))
        is_standby = peers.intents.is_standby and not self._replica.space.is_low
        if is_spare or is_standby or (member is not None and member.stays_learner):
            return ""
        return "joining: this node has caught up, and waits to become a voter or a standby"

    @property
    def _replica(self) -> Replica:
        return self._group.started().replica

    def _is_done(self) -> bool:
        replica = self._replica
        member = replica.core.membership_at(replica.core.committed_index).members.get(self._config.node_id)
        is_committed = member is not None and member.incarnation == replica.storage.recovered.incarnation
        is_removed = replica.peers.members.removed and not replica.peers.members.rejection  # by its own log
        return _has_data(replica) and (self._record == NO_RECORD or self._is_confirmed or is_committed or is_removed)

    # -- for the service --------------------------------------------------------------------------

    def profile(self) -> Profile:
        replica, cluster, pledge = self._replica, self._group.cluster, self._record.pledge
        # Until entry 1 is durable, a power failure can still undo this node's own founding.
        is_founding = self._proposal and not _has_data(replica)
        knows_cluster = bool(self._record.cluster_seen_at) or (_knows_cluster(replica) and not is_founding)
        pledged_to = self._config.node_id if self._proposal else pledge.node_id if pledge is not None else ""
        return Profile(
            cluster_id=cluster.cluster_id,
            node_id=self._config.node_id,
            incarnation=replica.storage.recovered.incarnation,
            address=self._address(),
            settings=cluster.fingerprint(),
            state_machine=machine_name(self._group.state_machine),
            cluster_version_max=replica.capabilities.supported_version(),
            knows_cluster=knows_cluster,
            term=replica.core.term,
            leader_address=self._address() if replica.core.is_leader else replica.not_leader().address or "",
            has_initial_members=bool(cluster.initial_members),
            expected_size=self._config.expected_size,
            can_pledge=not (knows_cluster or pledged_to or self._obstacle),
            proposal=self._proposal,
            pledged_to=pledged_to,
            has_stray_seeds=replica.admission.routes.has_stray_seeds,
        )

    def called_by(self, other: Profile) -> None:
        """Ask `other` in turn, since this node's seeds may not include it."""
        if self.waiting_for and other.node_id != self._config.node_id:
            self.seeds.add(other.address)

    def pledge(self, proposer: Profile) -> str:
        """Pledge durably to the open proposal, or return why not. Raises `StorageError`."""
        own = self.profile()
        if own.knows_cluster:
            return f"{own.node_id} knows of an existing cluster"
        if own.pledged_to:
            return founding.describe_pledge(own)
        if self._obstacle or not self.waiting_for:
            return f"{own.node_id} founds no cluster: {self._obstacle or 'it is stopping'}"
        pledge = Pledge(
            proposal=proposer.proposal,
            node_id=proposer.node_id,
            incarnation=proposer.incarnation,
            address=proposer.address,
        )
        self._store(JoinRecord(pledge=pledge))
        return ""

    def _store(self, record: JoinRecord) -> None:
        assert self._file is not None
        if record != self._record:
            self._file.store(record)
            self._record = record

    # -- rounds -----------------------------------------------------------------------------------

    async def _run(self) -> None:
        try:
            async with asyncio.TaskGroup() as tasks:
                rounds = tasks.create_task(self._rounds())
                while self._group.is_running and not self._is_done():  # noqa: ASYNC110 - a commit has no event
                    await asyncio.sleep(_POLL_SECONDS)
                rounds.cancel()
            if self._group.is_running:
                self._store(NO_RECORD)
        except Exception:
            logger.exception("%s: joining has failed", self._config.node_id)

    async def _rounds(self) -> None:
        clock = asyncio.get_running_loop().time
        started, timeout = clock(), max(self._group.election_seconds_max, _TIMEOUT_SECONDS_MIN)
        pause = _PAUSE_SECONDS_MIN
        while self._config.join and not self._proposal:  # after a round, only a successful one is open
            try:
                outcome = await self._round((clock() - started) / timeout)
            except ReplogError as error:
                outcome = str(error)
            if outcome == self._outcome:
                pause = min(2 * pause, _PAUSE_SECONDS_MAX)
            else:
                logger.info("%s: joining: %s", self._config.node_id, outcome)
                self._outcome, pause = outcome, _PAUSE_SECONDS_MIN
            await asyncio.sleep(pause * random.uniform(0.5, 1.5))

    async def _round(self, waited_timeouts: float) -> str:
        """Ask the seeds, act on their answers, and return what the node is waiting for."""
        pledge, stalled, self._stalled = self._record.pledge, self._stalled, None

        def once_overdue(reason: str, remedy: str) -> str:
            """Add `remedy`, which can lose data, once every round has found `reason` for long."""
            self._stalled = stalled if stalled is not None and stalled[0] == reason else (reason, waited_timeouts)
            return f"{reason}; {remedy}" if waited_timeouts - self._stalled[1] >= REMEDY_TIMEOUTS else reason

        if pledge is not None:
            self.seeds.add(pledge.address)
        view = await self.seeds.discover(self.profile())
        if self._is_done():
            return self._outcome
        witness = founding.witness(view)
        if witness is not None and not self._record.cluster_seen_at:
            self._obstacle = "it has seen a cluster"  # even if the write fails
            self._store(JoinRecord(cluster_seen_at=f"{witness.node_id} at {witness.address}"))
        if len(leaders := await self.seeds.leaders(self.profile(), view)) > 1:
            return f"the seeds name different leaders, at {' and '.join(leaders)}; join must lead to one cluster"
        if leaders:
            return await self._join(leaders[0])
        if witness is not None and witness.term:
            reason = f"the cluster exists, but {witness.node_id} knows no leader"
            return _with_errors(once_overdue(reason, _RECOVER), view)
        if self.profile().knows_cluster:
            source = self._record.cluster_seen_at or "this node's earlier contacts"
            reason = f"the cluster exists, according to {source}, but no member answers"
            return _with_errors(once_overdue(reason, _START_OVER), view)
        if pledge is not None and founding.is_released(pledge, view):
            self._store(NO_RECORD)
        self._obstacle = founding.obstacle(self.profile(), view)
        if (pledge := self._record.pledge) is not None:
            return once_overdue(f"waiting for {pledge.node_id} at {pledge.address} to found the cluster", _START_OVER)
        if self._obstacle:
            return self._obstacle
        if reason := founding.shortfall(self.profile(), view, waited_timeouts):
            return _with_errors(reason, view)
        return await self._propose(founding.founders(self.profile(), view))

    async def _join(self, leader_address: str) -> str:
        leader, refusal = await self.seeds.call(leader_address, methods.JOIN, self.profile())
        self._is_confirmed = not refusal
        return refusal or f"{leader.node_id} has added this node; waiting for the log"

    async def _propose(self, founders: list[Profile]) -> str:
        core = self._replica.core
        self._proposal = proposal = secrets.randbits(63) + 1
        try:
            for refusal in await asyncio.gather(*map(self._request_pledge, founders[1:])):
                if refusal:
                    return refusal
            for each in founders[1:]:  # the first leader may raise the version before all have connected
                self._replica.capabilities.note_offer(each.node_id, each.cluster_version_max)
            membership = founding.first_membership(founders)
            await self._group.in_turn(lambda: self._found(proposal, membership))
        finally:
            if not core.last_index:
                self._proposal = 0
        return f"founding the cluster with {', '.join(membership.voters)}"

    async def _request_pledge(self, founder: Profile) -> str:
        try:
            found, refusal = await self.seeds.call(founder.address, methods.PLEDGE, self.profile())
        except ReplogError as error:
            return f"{founder.node_id} has not answered at its advertise_address: {error}"
        if not found.is_same_node(founder):
            return f"another node ({found.node_id}) answers at {founder.address}, the address of {founder.node_id}"
        return refusal

    def _found(self, proposal: int, membership: Membership) -> None:
        """Append entry 1, inside a turn. The proposal may have been withdrawn meanwhile."""
        core = self._replica.core
        if proposal == self._proposal and not (core.last_index or _knows_cluster(self._replica)):
            codec = EntryFrameCodec.of(self._group.cluster)
            frames = codec.encode(1, 1, EntryKind.MEMBERSHIP, [encode_membership(membership)])
            core.learn_term(1)
            core.extend_log(range_with_memberships(frames), frames)


def _with_errors(reason: str, view: View) -> str:
    return "; ".join([reason, *[*view.errors.values()][:_ERRORS_SHOWN_MAX]])
