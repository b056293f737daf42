"""Collects the files that a received snapshot lists, before that snapshot is installed.

The node leaves the snapshot's last byte unacknowledged until it has all files durably. So it never
reports an index whose state it lacks, and the sender keeps the files and the log after them. The
sender repeats that byte, and the ordinary rules then decide anew whether to install the snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from replog.errors import DiskFull, MalformedMessage, ReplogError
from replog.replica.application.file_list import read_file_list
from replog.replica.application.state_files import INCOMING, StateFiles
from replog.replica.messages import SnapshotChunk
from replog.replica.repair.file_fetcher import FileFetcher, Job
from replog.replica.sessions.format import read_table
from replog.replica.snapshots.coordinator import Snapshots
from replog.replica.snapshots.transfer import SnapshotProgress
from replog.statemachine import StateFile
from replog.storage.corruption.repairer import Repairer
from replog.text.loggers import named_logger
from replog.types import Index, NodeId, SnapshotMeta

logger = named_logger("replog")


class FileArrival:
    def __init__(
        self, node_id: NodeId, files: StateFiles, fetcher: FileFetcher, repairer: Repairer, snapshots: Snapshots
    ) -> None:
        self.index: Index = 0
        """The index of the last snapshot whose files were collected; 0 once they are released."""
        self._node_id = node_id
        self._files = files
        self._fetcher = fetcher
        self._repairer = repairer
        self._snapshots = snapshots
        self._subject: tuple[SnapshotMeta, int] | None = None
        """The snapshot whose files are being collected, and the checksum of its body."""
        self._outcome: str | None = None

    @property
    def is_active(self) -> bool:
        return self._subject is not None and self._outcome is None

    def outcome(self, last: SnapshotChunk, may_evict: Callable[[], bool]) -> str | None:
        """For a body that has arrived: None while its files are collected, and then the failure.

        An empty string means that all files are here. Each outcome is returned once.
        """
        subject = (last.meta, last.body_checksum)
        if subject != self._subject:
            self._subject, self._outcome, self.index = subject, None, last.meta.index
            self._fetcher.start(self._run(last, may_evict))
        elif self._outcome is not None:
            self._subject = None
        return self._outcome

    def release(self) -> None:
        """The state machine has a checkpoint that needs none of the collected files."""
        self._subject, self.index = None, 0
        self._files.pool.release(INCOMING)

    def _run(self, last: SnapshotChunk, may_evict: Callable[[], bool]) -> Job[None]:
        try:
            yield from self._collect(last, may_evict)
        except (ReplogError, OSError) as error:
            self._outcome = f"the files of the snapshot could not be collected: {error}"
            logger.warning("%s: %s; the transfer will be repeated", self._node_id, self._outcome)
        else:
            self._outcome = ""
        finally:
            self._snapshots.note_fetching(None)

    def _collect(self, last: SnapshotChunk, may_evict: Callable[[], bool]) -> Job[None]:
        fetcher, pool = self._fetcher, self._files.pool
        wanted = yield from fetcher.in_thread(partial(self._read_list, last.meta))
        pool.reserve(INCOMING, wanted)
        yield from fetcher.in_thread(pool.sweep)  # what an earlier transfer has left
        total_bytes = sum(each.size_bytes for each in wanted)
        progress = SnapshotProgress(phase="restoring", index=last.meta.index, size_bytes=total_bytes)
        missing = dict.fromkeys(wanted)

        def have(files: Sequence[StateFile]) -> None:
            nonlocal progress
            for file in files:
                del missing[file]
                progress = replace(progress, done_bytes=progress.done_bytes + file.size_bytes)
            self._snapshots.note_fetching(progress)

        search = pool.search(wanted, [each.path for each in self._files.listed()])
        while (found := (yield from fetcher.in_thread(partial(next, search, None)))) is not None:
            have(found)
        needed_bytes = total_bytes - progress.done_bytes
        yield from fetcher.in_thread(partial(self._make_room, wanted, needed_bytes, may_evict=may_evict()))
        for file in list(missing):
            good = yield from fetcher.fetch(file, (last.source, *sorted(last.meta.membership.members)))
            if good is None or not (yield from fetcher.in_thread(partial(pool.accept, good))):
                raise MalformedMessage(f"no connected member has a good copy of {file.name!r}")
            have([file])
        yield from fetcher.in_thread(pool.sync)

    def _read_list(self, meta: SnapshotMeta) -> Sequence[StateFile]:
        if not self._repairer.has_received(meta):
            raise MalformedMessage("another snapshot has replaced it")
        with self._repairer.open_received() as body:
            read_table(body)
            listing = read_file_list(body)
        if listing is None or listing.has_contents or len(set(listing.files)) != len(listing.files):
            raise MalformedMessage("its list of files is invalid")
        return listing.files

    def _make_room(self, wanted: Sequence[StateFile], needed_bytes: int, *, may_evict: bool) -> None:
        """Delete files that the snapshot no longer has, if the disk cannot hold both states.

        A node that was away for longer than the retention may share no file with its leader.
        """
        pool = self._files.pool
        if needed_bytes and may_evict:
            spare_bytes = 2 * max(each.size_bytes for each in wanted)
            pool.evict([each.path for each in self._files.listed()], needed_bytes + spare_bytes)
        if (free_bytes := pool.free_bytes) < needed_bytes:
            remedy = "" if may_evict else ", or start the other voters, so that this node may delete its outdated files"
            raise DiskFull(f"{needed_bytes:,} bytes are needed, and {free_bytes:,} are free; add disk space{remedy}")
