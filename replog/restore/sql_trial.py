"""Detects lost transactions in a SQL backup that has no outcomes, by replaying it once.

Such a log still has evidence. A transaction's commit names the last write that it has seen, so that
write has succeeded in the old cluster. If it fails with this machine's SQLite, the commit turns
stale, and usually all later ones do too.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing, suppress
from tempfile import TemporaryDirectory, TemporaryFile

from replog.errors import LocalFailure, ReplayDiverged, StateMachineFailed
from replog.replica.application import Application
from replog.replica.application.code_change import OwnCode
from replog.replica.application.commands import Commands
from replog.replica.application.failures import Failures
from replog.replica.apply import NO_AUDIT, Applier
from replog.replica.effects import Result
from replog.replica.log.entries import EntrySource
from replog.restore.sources import RestoreSource
from replog.sqlite import protocol
from replog.sqlite.service.commands import version_after
from replog.sqlite.service.machine import SQLService
from replog.types import EntryFrames, Index, Term, Time


def check_other_sqlite(source: RestoreSource) -> tuple[str, ...]:
    """Return the warnings if another SQLite has written `source`. Raises `ReplayDiverged`."""
    if source.sqlite_version == sqlite3.sqlite_version:
        return ()
    versions = f"SQLite {source.sqlite_version} wrote the backup, and this is SQLite {sqlite3.sqlite_version}"
    try:
        lost = _first_lost_write(source) if source.state_machine == SQLService.__name__ else 0
    except (OSError, LocalFailure, StateMachineFailed) as error:
        return (f"! {versions}; a trial replay in the temporary directory failed: {error}",)
    if lost:
        raise ReplayDiverged(
            f"{source.path}: the replay would lose the committed write in log entry {lost}: {versions}. Nothing was"
            f" changed. Restore and start the node with SQLite {source.sqlite_version}, stop it cleanly, and change"
            f" SQLite afterwards. To give up that write and all later ones, restore with --to-index {lost - 1}",
            lost,
            lost,
        )
    return (f"! {versions}, with which a statement may have another outcome",)


def _first_lost_write(source: RestoreSource) -> Index:
    meta = source.snapshot
    with TemporaryDirectory(prefix="replog-restore-") as directory, closing(_Trial()) as trial:
        trial.checkpoints.open(directory)
        with TemporaryFile() as body:
            source.write(body)
            body.seek(0)
            trial.loader.restore(meta.index, body, cluster_version=meta.cluster_version)
        log = _CurrentFrames()
        applier = Applier(trial, log, meta.index, meta.membership)
        for frames in source.entries():
            log.frames = frames
            applier.replay(frames.last_index, NO_AUDIT)
            if trial.watched.lost:
                break
            if trial.checkpoints.needs_checkpoint():
                trial.checkpoints.checkpoint_now(frames.last_index, frames.terms[-1][1])
        return trial.watched.lost


class _CurrentFrames(EntrySource):
    frames: EntryFrames

    def piece(self, first: Index, last: Index, bytes_max: int) -> EntryFrames:  # noqa: ARG002 - they are in memory
        return self.frames.slice(first, last)


class _Trial(Application):
    def __init__(self) -> None:
        super().__init__(SQLService(), Failures("", lambda: 0.0, logs=False), lambda: 0.0, OwnCode())
        self.commands = self.watched = _WatchedCommands(self)


class _WatchedCommands(Commands):
    def __init__(self, application: Application) -> None:
        super().__init__(application, application.code)
        self.lost: Index = 0
        """A write that has failed here, although a later commit has seen it."""
        self._failed_writes: dict[str, Index] = {}

    def apply(
        self, first: Index, term: Term, time: Time, payloads: list[bytes], may_pause: bool = True
    ) -> tuple[list[Result], bool]:
        results, are_bytes = super().apply(first, term, time, payloads, may_pause)
        for index, (payload, result) in enumerate(zip(payloads, results, strict=False), first):
            with suppress(sqlite3.Error):  # not a command of the driver
                if isinstance(write := protocol.unpack(protocol.COMMANDS, payload), protocol.RunStatements):
                    self.lost = self.lost or self._failed_writes.get(write.version, 0)
                    if not isinstance(result, bytes) or protocol.REPLIES.decode(result).status is protocol.Status.STALE:
                        self._failed_writes[version_after(index, payload)] = index
        return results, are_bytes
