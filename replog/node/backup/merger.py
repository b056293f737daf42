"""Replaces the small log files of a continuous backup with larger ones.

The entries come from the node's own log, so a node that cannot decrypt the files can merge them.
A round deletes the files that an intact wider file covers, and then uploads wider files. Both steps
follow from a listing alone, so any leader continues after a crash at any point.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from replog.backup import layout, merging, retention
from replog.backup.create import BackupExport
from replog.backup.interface import BackupStore
from replog.backup.layout import BackupPart
from replog.backup.manifest import DISORDER_MS_MAX, Anchor, Manifest
from replog.backup.receipt import Receipt
from replog.backup.worker import Worker
from replog.errors import BackupCorrupt, FormatUnknown, HistoryCompacted
from replog.node.backup.exporter import Exporter
from replog.node.backup.verifier import Verifier
from replog.types import Index

_KNOWN_FILES_MAX: Final = 1024

_Upload = Callable[[BackupExport, str], Awaitable[object]]


class Merger:
    """The merges during one period as the leader."""

    def __init__(self, store: BackupStore, exporter: Exporter, verifier: Verifier, recipients: str) -> None:
        self._store, self._exporter, self._verifier = store, exporter, verifier
        self._recipients = recipients
        self._known: dict[str, Receipt] = {}
        """The latest files that this leader has uploaded, with their whole manifests."""
        self._excluded: set[BackupPart] = set()
        """The files that were found unfit to be merged, or to stand in for others."""
        self._breaks: set[Index] = set()
        """The last indexes of files that cannot be merged with their successors."""

    def remember(self, name: str, manifest: Manifest) -> None:
        self._known[name] = Receipt(manifest=manifest, recipients=self._recipients)
        if len(self._known) > _KNOWN_FILES_MAX:
            del self._known[next(iter(self._known))]

    async def merge(self, folder: str, upload: _Upload) -> None:
        """Do one round. `upload` stores a file in that folder. Raises `BackupStoreFailed`."""
        with Worker() as worker:  # it may take long
            snapshots = [part.last_index for part in await worker.run(layout.list_snapshots, self._store, folder)][-2:]
            if not snapshots:
                return
            widest = merging.widest(await worker.run(layout.list_log, self._store, folder, snapshots[0]))
            self._excluded &= widest.keys()
            for part, covered in widest.items():
                if covered and part not in self._excluded:
                    await self._delete_covered(worker, folder, part, covered)

            first, last = await self._exporter.log_range()
            log = [part for part in widest if first <= part.base_index and part.last_index <= last]
            # A merged file must not keep entries from expiring with the snapshot before them.
            straddling = {part for part in log for index in snapshots if part.base_index < index < part.last_index}
            for run in merging.runs(log, self._excluded | straddling, self._breaks | {*snapshots}):
                with suppress(HistoryCompacted):  # the files stay as they are
                    await self._merge_run(worker, folder, run, upload)

    async def _delete_covered(
        self, worker: Worker, folder: str, merged: BackupPart, covered: Sequence[BackupPart]
    ) -> None:
        """Overlapping uploads of two leaders also cover files, which may be for other readers."""
        try:
            await self._verifier.read([merged])
            wider = await worker.run(merged.inspect, self._store)
        except (BackupCorrupt, FormatUnknown):
            self._excluded.add(merged)
            return
        # A cluster from copied disks may write other entries with the same indexes to this folder.
        is_own, replaced = self._exporter.has_written, []
        for part in covered if await is_own(wider.manifest) else ():
            receipt = await self._inspect(worker, part)
            if receipt is None or (_kind(receipt) == _kind(wider) and await is_own(receipt.manifest)):
                replaced.append(part)
        if replaced:
            await worker.run(retention.delete_merged, self._store, folder, replaced, merged)
        if len(replaced) < len(covered):
            self._excluded.add(merged)
        for part in replaced:
            self._known.pop(part.name, None)

    async def _inspect(self, worker: Worker, part: BackupPart) -> Receipt | None:
        """None if the file is corrupt."""
        try:
            return self._known.get(part.name) or await worker.run(part.inspect, self._store)
        except BackupCorrupt:
            return None

    async def _merge_run(self, worker: Worker, folder: str, run: Sequence[BackupPart], upload: _Upload) -> None:
        """Upload `run` as one file, or else note what the next round must leave out."""
        receipts = {part: found for part in run if (found := await self._inspect(worker, part)) is not None}
        if unfit := [part for part in run if part not in receipts or not self._is_fit(part, receipts[part])]:
            self._excluded.update(unfit)
            return
        manifests, kinds = [receipts[part].manifest for part in run], [_kind(receipts[part]) for part in run]
        ends = [await self._exporter.entry_at(part.last_index) for part in run]
        if foreign := [run[at] for at, (mark, _) in enumerate(ends) if not mark.matches(manifests[at].last_mark)]:
            self._excluded.update(foreign)
            return
        anchors: list[Anchor] = []
        for at, own in enumerate(merging.anchors_by_file(manifests, [(mark.term, time) for mark, time in ends])):
            offsets = [anchor.offset_ms for anchor in (*anchors[-1:], *own)]
            if any(offsets[step] < offsets[step - 1] - DISORDER_MS_MAX for step in range(1, len(offsets))):
                self._excluded.add(run[at])  # a restore finds the step of the clock in this file
                return
            if at and (kinds[at] != kinds[0] or len(anchors) + len(own) > merging.ANCHORS_MAX):
                self._breaks.add(run[at - 1].last_index)
                return
            anchors += own
        base_mark, _ = await self._exporter.entry_at(run[0].base_index)  # those of a receipt lack the hashes
        manifest = replace(merging.merged_manifest(manifests, anchors), base_mark=base_mark, last_mark=ends[-1][0])
        blocks = self._exporter.log_blocks(manifest.base_index, manifest.last_index)
        await upload(BackupExport(manifest, blocks), layout.part_name(folder, manifest))

    def _is_fit(self, part: BackupPart, receipt: Receipt) -> bool:
        """Files for other keys, or of an earlier cluster version, stay as they were written.

        So do the encrypted files of a former leader: anyone who can write to the store could have
        edited their receipts, and the merged file would vouch for that.
        """
        return (
            receipt.recipients == self._recipients
            and receipt.manifest.source.cluster_version == self._exporter.cluster_version
            and (not receipt.recipients or part.name in self._known)
        )


def _kind(receipt: Receipt) -> tuple[object, ...]:
    """What a restore needs to use a file: a key, a release and the application's code."""
    source = receipt.manifest.source
    return receipt.recipients, source.cluster_version, source.code_version, source.state_machine, source.history_id
