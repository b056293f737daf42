"""Planning a restore, which verifies the source, and executing it for one node."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, BinaryIO, NamedTuple

from replog.backup.keys import IdentityArgument
from replog.backup.manifest import format_time
from replog.config import ClusterConfig, NodeConfig
from replog.errors import BackupCorrupt, ConfigError, DiskFull, MalformedMessage
from replog.filesystem import OS_FILE_SYSTEM, FileSystem
from replog.replica.snapshots.bundle import unbundle
from replog.restore.coverage import ReplayedCommands
from replog.restore.sources import RestoreSource, open_source
from replog.restore.times import parse_time
from replog.statemachine import StateFile
from replog.storage.entry_frames import cluster_version_in, memberships_in
from replog.storage.file_pool import FilePool
from replog.storage.outcomes import Mark
from replog.storage.restore import LastEntry, check_target, restore_directory
from replog.storage.state_directory import StateDirectory
from replog.text.escaping import escape, quote
from replog.types import EntryKind, Index, SnapshotWriter, with_needs_files
from replog.validation.arguments import WrongArgument


@dataclass(frozen=True, slots=True, kw_only=True)
class RestorePlan:
    """A verified source, and the point in it that would be restored."""

    source: str
    """The path or URL of the file or continuous backup."""
    kind: str
    """`backup`, `exported snapshot` or `etcd snapshot`."""
    cluster_id: str
    """The cluster that was backed up; empty if the source does not say."""
    state_machine: str
    """The name of its state machine; empty if the source does not say."""
    index: Index
    """The last entry that is restored."""
    time: datetime | None
    """When that entry was appended, if the source says."""
    snapshot_index: Index
    """The entries after this index are replayed when a node first starts."""
    later_entries: int
    """The number of entries in the backup after `index`, which are left out."""
    command_bytes_max: int
    """The size of the largest command to replay."""
    notes: tuple[str, ...]
    """Further facts and advice for the operator."""
    code_version: str = ""
    """The code version that applied the last command; empty if the source does not say."""
    _replog_source: RestoreSource = field(repr=False, compare=False)
    _last: LastEntry = field(repr=False)
    _outcomes: tuple[Mark, ...] = field(default=(), repr=False, compare=False)
    _replog_code_versions: tuple[str, ...] = field(default=(), repr=False, compare=False)

    def describe(self) -> str:
        """The plan as text, for the operator to review."""
        of_cluster = f" of cluster {self.cluster_id}" if self.cluster_id else ""
        machine = f", state machine {self.state_machine}" if self.state_machine else ""
        written = f", written at {format_time(self.time)}" if self.time is not None else ""
        lines = [f"source: {self.kind} {self.source}{of_cluster}{machine}", f"point: index {self.index}{written}"]
        if self.index > self.snapshot_index:
            lines.append(f"from: the snapshot at index {self.snapshot_index}, and the entries after it")
        if self.code_version:
            lines.append(f"code version: {self.code_version}")
        if self.later_entries:
            lines.append(f"left out: entries {self.index + 1} to {self.index + self.later_entries}")
        return "\n".join(map(escape, [*lines, *self.notes]))

    def as_dict(self) -> dict[str, Any]:
        """For JSON."""
        values = {name: getattr(self, name) for name in self.__dataclass_fields__ if not name.startswith("_")}
        return values | {"time": format_time(self.time) if self.time is not None else None}


def plan_restore(
    source: str | os.PathLike[str],
    *,
    to_index: Index | None = None,
    to_time: datetime | str | None = None,
    backup: str = "",
    skip_hash_check: bool = False,
    identities: IdentityArgument = (),
    allow_unencrypted: bool = False,
    progress: Callable[[float, int], None] | None = None,
) -> RestorePlan:
    """Select a point in `source`, and read and verify everything that it needs. Changes nothing.

    - `source`: a backup file, folder or S3 URL, or a file from `replog snapshot export` or
      `etcdctl snapshot save`.
    - `to_index`, `to_time`: restore up to and including this entry, or the last one written by
      then. The default is the latest. A time without a zone is local time.
    - `backup`: the name of one backup, if the location has those of several clusters.
    - `skip_hash_check`: accept an etcd database that was copied from a data directory.
    - `identities`, `allow_unencrypted`: for an encrypted backup, as in `replog.backup.Catalog`.
    - `progress`: receives the share of a backup that has been read, from 0 to 1, and its bytes.

    Raises a `BackupError`, `FormatUnknown` or `ConfigError`. Raises `ReplayDiverged` for a SQL
    backup without outcomes that would lose a transaction with this process's SQLite.
    """
    if to_index is not None and type(to_index) is not int:
        raise WrongArgument("to_index", to_index, "a log index")
    if to_index is not None and to_time is not None:
        raise ConfigError("to_index", to_index, "an index or a time, but not both")
    time = parse_time("to_time", to_time) if to_time is not None else None
    reader = open_source(
        source,
        index=to_index,
        time=time,
        backup=backup,
        skip_hash_check=skip_hash_check,
        identities=identities,
        allow_unencrypted=allow_unencrypted,
    )
    with reader.reporting(progress):
        last, commands, command_bytes_max = _verify(reader)
    outcomes = tuple(reader.outcomes())
    warnings = commands.warnings(outcomes, has_state_digest=reader.has_state_digest)
    if commands.last_index and reader.sqlite_version and not outcomes:
        from replog.restore.sql_trial import check_other_sqlite  # other restores need no SQLite

        warnings += check_other_sqlite(reader)
    return RestorePlan(
        source=reader.path,
        kind=reader.kind,
        cluster_id=reader.cluster_id,
        state_machine=reader.state_machine,
        index=last.index,
        time=reader.time,
        snapshot_index=reader.snapshot.index,
        later_entries=reader.later_entries,
        command_bytes_max=command_bytes_max,
        notes=(*reader.notes, *warnings),
        code_version=commands.code_version,
        _replog_source=reader,
        _last=last,
        _outcomes=outcomes,
        _replog_code_versions=commands.code_versions,
    )


def _verify(reader: RestoreSource) -> tuple[LastEntry, ReplayedCommands, int]:
    """Read the whole source. Returns its last entry, its commands, and the largest one's size."""
    meta = reader.snapshot
    index, term, time, membership = meta.index, meta.term, reader.verify_snapshot(), meta.membership
    largest, commands = 0, ReplayedCommands(meta.index, reader.code, meta.cluster_version)
    for frames in reader.entries():
        cluster_version_in(frames, reader.path)  # refuses the entries of a newer release
        try:
            membership = next((found for _, found in reversed(memberships_in(frames))), membership)
            commands.add(frames)
        except MalformedMessage as error:
            raise BackupCorrupt(f"{reader.path}: the backup is corrupt: {error}") from None
        index, term, time = frames.last_index, frames.terms[-1][1], frames.origins[-1].time
        sizes = (
            len(each) for kind, each in zip(frames.kinds, frames.payloads, strict=True) if kind == EntryKind.COMMAND
        )
        largest = max(largest, max(sizes, default=0))
    last = LastEntry(index=index, term=term, time=time, membership=membership, digest=reader.digest)
    return last, commands, largest


def restore_node(
    plan: RestorePlan,
    cluster: ClusterConfig,
    node: NodeConfig,
    *,
    force: bool = False,
    keep_revisions: bool = False,
    dry_run: bool = False,
    filesystem: FileSystem = OS_FILE_SYSTEM,
    progress: Callable[[float, int], None] | None = None,
) -> None:
    """Write the data directory of one stopped node of the new cluster. Atomic and durable.

    `cluster` and `node` are the settings with which it will start. `initial_members` names the
    new voters, all of which must be restored to the same point with the same `keep_revisions`.

    - `force`: delete the node data that the directory already has.
    - `keep_revisions`: do not advance revisions and fencing tokens, and keep the key history. This
      is safe only if the old cluster accepted no write after the point, as in a migration.
    - `dry_run`: only check the settings and the directory.
    - `progress`: as for `plan_restore`. The source is read again.

    Raises `ConfigError`, `DirectoryLocked`, `StorageError` or the errors of `plan_restore`. The
    directory's data is then unchanged.
    """
    check_target(cluster, node, filesystem, force=force)
    if plan.command_bytes_max > cluster.entry_bytes_max:
        allowed = f"at least {plan.command_bytes_max}, the size of the largest command in the backup"
        raise ConfigError("entry_bytes_max", cluster.entry_bytes_max, allowed)
    reader = plan._replog_source
    body: SnapshotWriter = reader
    if reader.state_files is not None and filesystem is OS_FILE_SYSTEM:
        pool = FilePool(StateDirectory(filesystem, node.directory).path)
        _check_room(reader.state_files, pool, node.directory)
        body = _Unbundled(reader, pool)
    if not dry_run:
        with reader.reporting(progress):
            restore_directory(
                cluster,
                node,
                plan._last,
                with_needs_files(reader.snapshot, body is not reader),
                body,
                reader.entries(),
                fs=filesystem,
                force=force,
                keep_revisions=keep_revisions,
                outcomes=plan._outcomes,
            )


def _check_room(files: Sequence[StateFile], pool: FilePool, directory: str) -> None:
    """The old data stays until the restore is complete, and may fill most of the disk."""
    free_bytes = pool.free_bytes  # unlimited for a directory that does not exist yet
    if sum(each.size_bytes for each in files) > free_bytes and (needed := pool.missing_bytes(files)) > free_bytes:
        raise DiskFull(
            f"{directory}: the backup has {needed:,} bytes of files that this node lacks, but only {free_bytes:,} are"
            f" free; add space, or first delete the old data with `replog reset {quote(directory)} --delete`"
        )


class _Unbundled(NamedTuple):
    """Puts a snapshot's files where the state machine takes them from, so they are stored once."""

    source: RestoreSource
    pool: FilePool

    def write(self, sink: BinaryIO) -> None:
        with self.source.open_body() as body:
            unbundle(body, sink, self.pool)
