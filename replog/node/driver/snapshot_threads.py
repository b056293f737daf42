"""Writes, sends and restores snapshots in threads, off the event loop."""

from __future__ import annotations

import asyncio
from concurrent.futures import Executor

from replog.errors import LocalFailure, ReplogError, SnapshotCorrupt, StateCorrupt, StateMachineFailed
from replog.net.scheduling import Tasks
from replog.node.driver.inbox import Inbox
from replog.replica.effects import AfterRead, Compute, Flush, KeepState, ReadAndSend, TakeSnapshot
from replog.replica.replica import Replica
from replog.replica.start import keeping_mismatched_snapshot
from replog.storage.corruption.scrub import CorruptSnapshot
from replog.storage.data_directory import data_directory_of
from replog.text.loggers import named_logger
from replog.transport.interface import PeerSender
from replog.types import SnapshotMeta

logger = named_logger("replog")


class SnapshotThreads:
    """Carries out the background effects, `KeepState` and `RestoreState` for the owner."""

    def __init__(self, replica: Replica, inbox: Inbox, threads: Executor) -> None:
        self._replica = replica
        self._inbox = inbox
        self._threads = threads
        self._name = replica.config.node.node_id
        self._snapshots = Tasks()
        self._reading = asyncio.Lock()
        """Transfers take one thread at most, so that they never delay a flush or a restore."""
        self.local_failure: LocalFailure | None = None
        """A flush has raised it, so no other may follow."""

    def take(self, effect: TakeSnapshot | Flush) -> None:
        """Start writing a snapshot. Its outcome is posted to the inbox."""
        self._snapshots.start(self._flush(effect) if isinstance(effect, Flush) else self._take_snapshot(effect))

    def compute(self, effect: Compute) -> None:
        self._snapshots.start(self._compute(effect))

    async def _compute(self, effect: Compute) -> None:
        try:
            await asyncio.get_running_loop().run_in_executor(self._threads, effect.work)
        except LocalFailure as error:  # `done` stops the node
            self.local_failure = error
        finally:
            effect.done()
            self._inbox.wake()

    def read_and_send(self, effect: ReadAndSend, transport: PeerSender) -> None:
        if data_directory_of(self._replica.storage) is None:  # it need not be thread-safe
            self._send(effect.done(effect.read()), transport)
        else:
            self._snapshots.start(self._read_and_send(effect, transport))

    async def _read_and_send(self, effect: ReadAndSend, transport: PeerSender) -> None:
        try:
            async with self._reading:
                chunks = await asyncio.get_running_loop().run_in_executor(self._threads, effect.read)
        except Exception as error:  # noqa: BLE001 - not fatal: the transfer starts again
            logger.warning("%s: a snapshot could not be read for a peer: %r", self._name, error)
            chunks = ()
        self._send(effect.done(chunks), transport)

    def _send(self, outcome: AfterRead, transport: PeerSender) -> None:
        messages, reads = outcome
        if messages:
            transport.send(messages)
        for effect in reads:
            self.read_and_send(effect, transport)

    async def keep(self, effect: KeepState) -> None:
        """Raises `LocalFailure`, except for corrupt files, which are about to be replaced."""
        await self.settle()
        if self.local_failure is not None:
            raise self.local_failure
        try:
            await asyncio.get_running_loop().run_in_executor(self._threads, effect.freeze())
        except (ReplogError, OSError) as error:
            if isinstance(error, LocalFailure) and not isinstance(error, StateCorrupt):
                raise
            effect.done(error)
        else:
            effect.done(None)

    async def restore(self, meta: SnapshotMeta) -> None:
        """Restore the state from a durable snapshot. A failure is reported to the replica."""
        if self._replica.application.disk_machine is not None:
            await self.settle()  # a late flush would write the old state over the new one
        try:
            await asyncio.get_running_loop().run_in_executor(self._threads, self._read_state, meta)
        except (ReplogError, OSError) as error:
            logger.warning(
                "%s: the snapshot at %d was not restored; this node serves nothing until it is: %s",
                self._name,
                meta.index,
                error,
            )
            self._replica.state.restoring.become_failed(error)
            if isinstance(error, SnapshotCorrupt):
                self._replica.state.snapshots.streams.on_suspect()

    async def _take_snapshot(self, effect: TakeSnapshot) -> None:
        meta, failure = effect.meta, None
        try:
            meta = await asyncio.get_running_loop().run_in_executor(
                self._threads, self._replica.storage.write_snapshot, effect.meta, effect.writer
            )
        except Exception as error:  # noqa: BLE001 - not fatal: the snapshot is retried later
            failure = error
            if isinstance(error, LocalFailure):
                self.local_failure = error
            else:
                _drop_tracebacks(error)
            is_logged = isinstance(error, StateMachineFailed | LocalFailure)
            if self._replica.state.snapshots.last_error is None and not is_logged:  # once for each streak of failures
                logger.warning(
                    "%s: the snapshot at %d could not be written and will be retried: %s", self._name, meta.index, error
                )
        self._inbox.inputs.snapshots_done.append((meta, failure))
        self._inbox.wake()

    async def _flush(self, effect: Flush) -> None:
        failure = None
        try:
            await asyncio.get_running_loop().run_in_executor(self._threads, effect.flush)
        except (StateMachineFailed, LocalFailure) as error:
            failure = error
            if isinstance(error, LocalFailure):
                self.local_failure = error
        self._replica.state.snapshots.on_flushed(failure)

    async def settle(self) -> None:
        """Wait for snapshots that are being written or read."""
        if self._snapshots:
            await asyncio.wait(self._snapshots)

    def _read_state(self, meta: SnapshotMeta) -> None:
        repairer = self._replica.corruption.repairer
        # It was verified as it arrived, but not as it is on the disk.
        for step in repairer.check_snapshot(meta) if repairer is not None else ():
            if isinstance(step, CorruptSnapshot):
                raise SnapshotCorrupt(step.reason)
        with keeping_mismatched_snapshot(self._replica.storage), self._replica.storage.open_snapshot(meta) as body:
            self._replica.application.loader.restore(meta.index, body, cluster_version=meta.cluster_version)
        self._replica.application.checkpoints.checkpoint_now(meta.index, meta.term)


def _drop_tracebacks(error: BaseException | None) -> None:
    """They would keep a failed snapshot's view of the state, and so its memory or files."""
    while error is not None and error.__traceback__ is not None:
        error.with_traceback(None)  # a frozen dataclass refuses an assignment
        _drop_tracebacks(error.__cause__)
        error = error.__context__
