"""`LocalState`: recovers a group's log and state machine at the start, and closes them again."""

from __future__ import annotations

import asyncio
import random
import secrets
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Any, Final

from replog.config import ClusterConfig, NodeConfig
from replog.errors import (
    CommittedEntriesLost,
    LocalFailure,
    ReplayDiverged,
    SnapshotCorrupt,
    StateCorrupt,
    StateMachineFailed,
    StorageError,
)
from replog.node.code_version import identify_code
from replog.node.driver.owner import Owner
from replog.node.group_context import GroupContext
from replog.node.machine_kind.check import KindCheck
from replog.node.machine_kind.peers import machine_name
from replog.node.observations import RepairLog
from replog.replica.application import Application
from replog.replica.application.code_change import OwnCode
from replog.replica.application.failures import Failures
from replog.replica.application.snapshot_digest import SnapshotDigest
from replog.replica.disk_state import invalidate_state
from replog.replica.replica import Replica, ReplicaConfig
from replog.replica.start import restore_state
from replog.replica.unversioned_log import check_unversioned_log
from replog.statemachine.hooks import hooks_of
from replog.storage.data_directory import DiskStorage
from replog.storage.interface import Storage
from replog.system.memory import MemoryMeter
from replog.system.wall_clock import simulated_bits, unix_ms
from replog.text.escaping import quote

_REPLAY_POLL_SECONDS: Final = 0.005
_BULK_REPLAY_ENTRIES_MIN: Final = 10_000
_BULK_REPLAY_BYTES_MIN: Final = 1 << 20
"""In a log of this size, a few entries may hold as many writes."""
OpenStorage = Callable[[ClusterConfig, NodeConfig], Storage]


class LocalState:
    """Opens the storage and the application before the owner runs, and closes them after it."""

    def __init__(self, group: GroupContext, failures: Failures, on_suspect_snapshot: Callable[[], None]) -> None:
        self._on_suspect_snapshot = on_suspect_snapshot
        self._group = group
        self._failures = failures
        self._application: Application | None = None
        self._storage: Storage | None = None

    async def open(
        self,
        workers: Executor,
        open_storage: OpenStorage | None,
        draw_timeout: Callable[[], int] | None,
        served_modules: Sequence[str],
    ) -> tuple[Replica, RepairLog]:
        """Recover the log and the state. Raises `StorageError` or `StateMachineFailed`.

        `open_storage` defaults to the data directory, and `draw_timeout` (election timeouts in
        ticks) to random values.
        """
        self._threads = workers
        group = self._group
        cluster, config = group.cluster, group.config
        objects = hooks_of(group.state_machine).objects
        if objects is not None:
            objects._replog_discard(config.discard)
        own_code = OwnCode(
            identity=identify_code(
                group.state_machine, config.code_version, served_modules, config.cluster_version_max
            ),
            is_read_directly=objects is not None and not served_modules,
            suspendable_as=config.node_id if cluster.state_digest_entries else "",
        )
        application = self._new_application(own_code)
        meter = MemoryMeter(config.memory_limit_bytes, reads_cgroups=config.memory_limit_from_cgroup)
        if application.disk_machine is not None:  # it may be a frozen dataclass
            object.__setattr__(application.disk_machine, "_replog_meter", meter)
        open_storage = open_storage or partial(DiskStorage.open_for, check_snapshot=application.loader.check_snapshot)
        self._storage = storage = await self._opened_storage(open_storage)
        self._application = application
        repair_log = RepairLog(config.node_id, storage)
        repair_log.report()
        locked_at = group.clock()
        try:
            await self._in_thread(self._restore_state, storage, application)
        except StateCorrupt:
            invalidate_state(storage)
            raise
        except CommittedEntriesLost as error:
            raise CommittedEntriesLost(self._kind.explain(str(error))) from error
        except SnapshotCorrupt as error:
            raise SnapshotCorrupt(self._kind.explain(f"{error}; {self._unreadable_state()}")) from error
        except StateMachineFailed as error:
            if error.hook != "restore":
                raise
            remedy = _written_by_other_code(application) or self._unreadable_state()
            detail = self._kind.explain(f"{error.detail}; {remedy}")
            raise StateMachineFailed(error.hook, error.index, detail) from error
        if not config.assume_version_2_log:
            await self._in_thread(check_unversioned_log, storage, application, config.directory)
        replica = Replica(
            ReplicaConfig(cluster=cluster, node=config),
            storage=storage,
            draw_timeout=draw_timeout or _random_timeouts(cluster),
            application=application,
            on_suspect_snapshot=self._on_suspect_snapshot,
            random_bits=simulated_bits if draw_timeout else partial(secrets.randbits, 128),
            unix_ms=unix_ms,
            meter=meter,
        )
        replica.core.start_took(int((group.clock() - locked_at) * 1000 / cluster.tick_ms))
        return replica, repair_log

    def _restore_state(self, storage: Storage, application: Application) -> None:
        self._kind = KindCheck(storage, application, self._group.config)
        self._kind.before_restore()
        restore_state(storage, application, self._group.config.node_id)
        self._kind.after_restore()

    def _new_application(self, own_code: OwnCode) -> Application:
        return Application(self._group.state_machine, self._failures, self._group.clock, own_code)

    def _unreadable_state(self) -> str:
        """The remedy for a snapshot that the state machine cannot read."""
        directory, node = self._group.config.directory, self._group.config.node_id
        machine = machine_name(self._group.state_machine)
        return (
            f"the snapshot in {directory} may be from another state machine than {machine}. If"
            f" the node has the right one now, and other members hold the data: run `replog reset {quote(directory)}"
            f" --yes` and start {node} again"
        )

    async def replay(self) -> None:
        """Wait for the owner to apply the recovered log. See `Group.until_replayed`."""
        replica = self._group.started().replica
        application = replica.application
        committed_index = replica.core.committed_index
        is_large = replica.storage.recovered.log_bytes >= _BULK_REPLAY_BYTES_MIN
        is_bulk = committed_index - replica.applied_index >= (1 if is_large else _BULK_REPLAY_ENTRIES_MIN)
        is_bulk &= application.is_built_in
        if is_bulk:
            application.hooks.replay._replog_begin_replay()
            replica.state.snapshots.schedule.begin_bulk_replay()
        while replica.applied_index < committed_index and self._group.is_running:
            if replica.refusal() is not None or replica.state.trust.suspension:
                break  # it may never apply the rest
            await asyncio.sleep(_REPLAY_POLL_SECONDS)
        if is_bulk:
            for _ in application.hooks.replay._replog_end_replay():
                await asyncio.sleep(0)
            replica.state.snapshots.schedule.end_bulk_replay()
        while self._group.is_running and _may_refuse_replay(replica):  # noqa: ASYNC110
            await asyncio.sleep(_REPLAY_POLL_SECONDS)
        if isinstance(self._group.failure, ReplayDiverged):
            self._group.failure.args = (self._kind.explain(str(self._group.failure)),)
            raise self._group.failure

    async def close(self) -> None:
        """Save what speeds up the next start, and close the storage even if that fails."""
        async with AsyncExitStack() as steps:  # runs in reverse order
            if self._storage is not None:
                steps.push_async_callback(self._in_thread, self._storage.close)
                steps.push_async_callback(self._write_final_mark, self._storage)
            if self._group.owner is not None:
                steps.push_async_callback(self._write_final_snapshot, self._group.owner)

    def close_state_machine(self) -> None:
        """Call it last, when no thread can still be restoring the state."""
        if self._application is not None:
            self._application.close()

    async def _write_final_snapshot(self, owner: Owner) -> None:
        """After a clean shutdown the next run has nothing to replay."""
        if owner.failure is None and owner.snapshots.local_failure is None:
            with suppress(StateMachineFailed, LocalFailure, StorageError, OSError):  # the log has the same changes
                if (write := owner.replica.final_snapshot()) is not None:
                    await self._in_thread(write)

    async def _write_final_mark(self, storage: Storage) -> None:
        """After a clean shutdown the next run can serve stale reads without a quorum."""
        owner = self._group.owner
        if owner is not None and owner.failure is None and (mark := owner.replica.final_mark()) is not None:
            with suppress(StorageError):  # the storage has failed, and `close` will report that
                await self._in_thread(storage.persist, mark)

    async def _opened_storage(self, open_storage: OpenStorage) -> Storage:
        opened: list[Storage] = []
        try:
            await self._in_thread(lambda: opened.append(open_storage(self._group.cluster, self._group.config)))
        except asyncio.CancelledError:
            for storage in opened:
                storage.close()  # it would keep the directory locked
            raise
        return opened[0]

    async def _in_thread(self, work: Callable[..., object], *arguments: Any) -> None:
        """Run `work` in a thread.

        If cancelled, still wait for it to finish, since the next step may close what it uses.
        """
        running = asyncio.get_running_loop().run_in_executor(self._threads, work, *arguments)
        try:
            await asyncio.shield(running)
        except asyncio.CancelledError:
            await asyncio.wait([running])
            raise


def _written_by_other_code(application: Application) -> str:
    """The remedy for a failed `restore` if other code wrote the snapshot; otherwise empty."""
    sessions, own = application.sessions, application.code.version
    writer = sessions.code.version
    if sessions.snapshot_digest:
        writer = SnapshotDigest.unpack(sessions.snapshot_digest).code_version
    elif sessions.code.provisional_from and writer:
        # Only a digest records the name of a version that is not in force.
        return (
            f"the snapshot was written by the code that was being deployed in place of code version {writer}. No data"
            " was changed. Start that code again, or fix `restore` so that it reads the snapshots of both versions"
        )
    if not writer or not own or writer == own:
        return ""
    return (
        f"the snapshot was written under code version {writer}, and this node has {own}. No data was changed. Start"
        " the former again, or fix `restore` so that it reads the snapshots of both versions"
    )


def _may_refuse_replay(replica: Replica) -> bool:
    """Whether the node may be about to stop with `ReplayDiverged`, which `start` must raise."""
    is_judging = replica.rollout.is_judging_backup and replica.refusal() is None
    return is_judging or replica.state.trust.verification.error is not None


def _random_timeouts(cluster: ClusterConfig) -> Callable[[], int]:
    chance = random.Random(secrets.randbits(64))
    return lambda: chance.randint(cluster.election_timeout_ticks_min, cluster.election_timeout_ticks_max)
