"""Compares new application code with a running cluster or a data directory, changing neither."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from copy import deepcopy
from io import BytesIO
from typing import Any, BinaryIO, Final

import msgspec

from replog import wal
from replog.client.client import ReplogClient
from replog.errors import ApplicationOutdated, ConfigError, IncompatibleSchema, QueryFailed, SnapshotDamaged
from replog.filesystem import OS_FILE_SYSTEM, join
from replog.objects.binding import name_in_cluster, named
from replog.objects.compatibility import Finding
from replog.objects.machine import ObjectMachine, Objects
from replog.objects.replicated import Replicated
from replog.objects.snapshot import decode_snapshot
from replog.objects.versions import VERSIONS_QUERY, Announcement, Versions
from replog.replica.application import Application
from replog.replica.apply import Applier
from replog.replica.guards.state_digest import StateDigests
from replog.replica.start import preview_log
from replog.security.discovery import Tls
from replog.statemachine import StateMachine
from replog.storage import hard_state
from replog.storage.entry_frames import DATA_BYTES_MAX, EntryFrameCodec
from replog.storage.opening import SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from replog.storage.snapshots import files
from replog.storage.snapshots.format import snapshot_name
from replog.storage.snapshots.store import newest_usable
from replog.types import EntryFrames, Index, Membership

_FS: Final = OS_FILE_SYSTEM
_UNRECORDED: Final = (
    "no schema is recorded yet, because cluster version 4 is not in force; only the snapshot and the logged calls were"
    " checked, so check a node that has a snapshot"
)


class _Trial(ObjectMachine):
    """Keeps the schema of a state that it refuses, so that the other problems are found too."""

    def restore(self, source: BinaryIO) -> None:
        body = source.read()
        self.versions = decode_snapshot(body).versions
        super().restore(BytesIO(body))

    def preview(
        self, announcements: Sequence[tuple[Index, bytes]], commands: Callable[[Index, Index | None], Iterable[bytes]]
    ) -> None:
        try:
            super().preview(announcements, commands)
        except IncompatibleSchema:
            for _, news in announcements:
                self.versions.announce(msgspec.msgpack.decode(news, type=Announcement))
            raise


def trial_machine(objects: StateMachine | Objects) -> ObjectMachine:
    """A machine with copies of `objects`, which the caller can thus still give to a node."""
    if isinstance(objects, StateMachine):
        raise ConfigError("objects", type(objects).__name__, "replicated objects; a StateMachine has no schema")

    def copied(each: Any) -> Any:
        if not isinstance(each, Replicated) or (each._replog is not None and each._replog.is_hosted):
            return each  # the machine rejects it, or it is a declaration
        return named(name_in_cluster(each), deepcopy(each), renamed_from=each._replog.former if each._replog else ())

    if isinstance(objects, Mapping):
        return _Trial({name: copied(each) for name, each in objects.items()})
    return _Trial(list(map(copied, objects)) if isinstance(objects, list | tuple) else copied(objects))


async def check_cluster(
    machine: ObjectMachine, addresses: Sequence[str], *, cluster_id: str = "", tls: Tls = None, timeout: float = 10.0
) -> list[Finding]:
    """Compare schemas, using one read. Raises `ConfigError`, and the errors of `query`."""
    async with ReplogClient(addresses, cluster_id=cluster_id, tls=tls, timeout=timeout) as client:
        try:
            versions = msgspec.msgpack.decode(await client.query(VERSIONS_QUERY), type=Versions)
        except (QueryFailed, msgspec.DecodeError) as error:
            allowed = "a cluster of replicated objects on this release; for an earlier one, check its data directory"
            raise ConfigError("cluster", ",".join(addresses), allowed) from error
    return machine.code.findings(versions)


def check_directory(machine: ObjectMachine, directory: str) -> list[Finding]:
    """Restore, replay and migrate the state in memory. The directory's node may be running.

    Raises `ConfigError` or `StorageError` if the directory cannot be read.
    """
    if not hard_state.exists(_FS, directory):
        raise ConfigError("data directory", directory, "the data directory of a node, with a file hard_state")
    no_objects = ConfigError("data directory", directory, "that of a node with replicated objects")
    problems: Sequence[str] = ()
    try:
        _replay(machine, directory)
        if not machine.versions.admitted:
            raise no_objects
        _rehearse(machine)
    except SnapshotDamaged as error:
        raise no_objects from error
    except ApplicationOutdated as error:
        problems = error.problems if isinstance(error, IncompatibleSchema) else [str(error)]
    found = [*map(Finding, problems), *machine.code.findings(machine.versions)]
    if machine.versions.admitted and not machine.versions.schemas:
        found.append(Finding(_UNRECORDED, is_error=False))
    return list(dict.fromkeys(found))


def _replay(machine: ObjectMachine, directory: str) -> None:
    application, index = Application.quiet(machine), 0
    snapshots = join(directory, SNAPSHOT_DIRECTORY)
    meta = newest_usable(_FS, snapshots) if _FS.exists(snapshots) else None
    if meta is not None:
        index = meta.index
        with closing(_FS.open(join(snapshots, snapshot_name(meta.index, meta.term)))) as file:
            body = files.reader(file, files.read_header(file))
            application.restore(index, body, cluster_version=meta.cluster_version)
    log = _LogTail(join(directory, WAL_DIRECTORY), index + 1)
    if log.last_index > index:
        preview_log(machine, log, index + 1, log.last_index)
        applier = Applier(application, log, StateDigests("", index, interval_entries=0), index, Membership())
        applier.add(index + 1, log.last_index)
        while applier:
            list(applier.apply_some())


def _rehearse(machine: ObjectMachine) -> None:
    """Run the pending migrations, and take a snapshot. Raises `IncompatibleSchema`."""
    for lineage in machine.code.lineages.values():
        stored = machine.versions.stored(lineage.names)
        if stored is not None and stored.version < lineage.newest.schema.version:
            lineage.migrated(stored, lineage.newest.schema.version)
    try:
        machine.snapshot().write(BytesIO())
    except (TypeError, SnapshotDamaged) as error:
        raise IncompatibleSchema([f"the state does not fit its annotations: {error}"]) from error


class _LogTail:
    """The entries from `first` on, read without locking the log."""

    def __init__(self, path: str, first: Index) -> None:
        self._batches: list[EntryFrames] = []
        with wal.Reader(path, entry_bytes_max=DATA_BYTES_MAX) as reader:
            if reader.next_sequence > first:
                reader.seek(first)  # raises, because entries are missing
            while (frames := reader.read_batch()) is not None:
                if frames.next_sequence > first:
                    codec = EntryFrameCodec(frames.codec.length_encoding, frames.codec.checksum_type)
                    self._batches.append(codec.from_wal(frames))
        self.last_index = self._batches[-1].last_index if self._batches else 0

    def fetch(self, first: Index, last: Index, bytes_max: int) -> Iterator[EntryFrames]:  # noqa: ARG002 - for `Log`
        return (each for each in self._batches if each.last_index >= first and each.first_index <= last)
