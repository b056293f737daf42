"""For stopped nodes: `snapshot list | verify | export | import`, `recover`, `moved`, `reset`.

Each takes the lock of the data directory. If the node is running, the error names its process ID.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import asdict, replace
from pathlib import Path
from typing import Annotated, Final

import typer

from replog import wal
from replog.cli import values
from replog.cli.cluster import old_leader
from replog.cli.exit_codes import EXIT_FAILURE
from replog.cli.groups import Commands
from replog.cli.output import (
    JSON_OPTION,
    Form,
    Json,
    console,
    emit,
    emit_one,
    format_size,
    print_result,
    print_warning,
    say,
)
from replog.cli.rendering import new_table, print_table
from replog.config import ClusterConfig, NodeConfig
from replog.errors import ConfigError, MalformedMessage, SnapshotCorrupt, StorageFailed, UnknownNode
from replog.filesystem import LOCK_NAME, OS_FILE_SYSTEM, join
from replog.replica.snapshots.bundle import export_with_files
from replog.server.reset import parts_of, reset_directory
from replog.storage import hard_state as hard_state_file
from replog.storage import migration
from replog.storage.copies import confirm_copy, load_identity
from replog.storage.data_directory import DiskStorage
from replog.storage.entry_frames import DATA_BYTES_MAX
from replog.storage.files import storage_error
from replog.storage.new_cluster import describe_new_cluster, make_new_cluster
from replog.storage.opening import lock_directory
from replog.storage.quorum_recovery import (
    LostQuorumPlan,
    execute_lost_quorum_recovery,
    plan_lost_quorum_recovery,
    record_move,
)
from replog.storage.snapshots.files import read_header
from replog.storage.snapshots.format import CORRUPT_SUFFIX, SnapshotHeader, parse_snapshot_name
from replog.storage.snapshots.store import SnapshotStore, check_stands_alone, verify_file
from replog.storage.staging import SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from replog.storage.state_directory import StateDirectory
from replog.system import platform
from replog.system.ownership import keeping_owner
from replog.text.escaping import quote
from replog.types import SnapshotMeta
from replog.validation import parsing

_FS: Final = OS_FILE_SYSTEM
_KEEP_ALL: Final = 100

app, snapshot = Commands(), Commands()

Yes = Annotated[bool, typer.Option("--yes", help="Confirm. Without it, nothing is changed.")]
Directory = Annotated[str, typer.Argument(metavar="DIR", parser=values.path, help="Data directory of a stopped node.")]
IndexOption = Annotated[
    int | None, typer.Option("--index", min=1, help="The index of the snapshot. Default: the newest.")
]


@contextmanager
def _locked(directory: str) -> Iterator[None]:
    with keeping_owner(directory), ExitStack() as stack:
        stack.callback(lock_directory(_FS, directory).release)
        yield


@contextmanager
def _stopped(directory: str) -> Iterator[str]:
    """Lock an existing data directory and yield the path of its snapshot directory.

    Works without the hard state file, so that snapshots can still be salvaged. Raises `ConfigError`
    or `DirectoryLocked`.
    """
    if not hard_state_file.exists(_FS, directory) and not _FS.exists(join(directory, SNAPSHOT_DIRECTORY)):
        raise ConfigError(
            "DIR", directory, "the data directory of a node (it has a file hard_state, or a directory snapshots)"
        )
    with _locked(directory):
        migration.resume(_FS, directory)
        yield join(directory, SNAPSHOT_DIRECTORY)


# -- snapshots -----------------------------------------------------------------------------------


@snapshot.command("list")
def list_snapshots(directory: Directory, as_json: bool = JSON_OPTION) -> None:
    """List the snapshots in a data directory. Reads only headers."""
    _report(directory, as_json, whole=False)


@snapshot.command()
def verify(directory: Directory, as_json: bool = JSON_OPTION) -> None:
    """Verify the checksums of all snapshots. Exits with 1 if one is corrupt."""
    _report(directory, as_json, whole=True)


def _report(directory: str, as_json: bool, *, whole: bool) -> None:
    with _stopped(directory) as snapshots:
        names = sorted(_FS.list(snapshots)) if _FS.exists(snapshots) else []
        names = [name for name in names if parse_snapshot_name(name.removesuffix(CORRUPT_SUFFIX)) is not None]
        rows = [_inspect(join(snapshots, name), name, whole=whole) for name in names]
    if as_json:
        emit(Form.JSON, rows)
    elif not rows:
        say(f"{directory}: no snapshots")
    else:
        _print_rows(rows, whole=whole)
    if any(row["damage"] for row in rows):
        raise typer.Exit(EXIT_FAILURE)


def _inspect(path: str, name: str, *, whole: bool) -> Json:
    if name.endswith(CORRUPT_SUFFIX):
        return {"file": name, "damage": "set aside as corrupt"}
    try:
        header = verify_file(_FS, path) if whole else _header(path)
    except (SnapshotCorrupt, StorageFailed, OSError) as error:
        # The disk may not be able to read this one. The others are still inspected.
        return {"file": name, "damage": str(error)}
    meta = header.meta
    return {
        "file": name,
        "index": meta.index,
        "term": meta.term,
        "size_bytes": meta.size_bytes,
        "checksum": header.body_checksum,
        "membership": asdict(meta.membership),
        "verified": whole,
        "damage": "",
    }


def _header(path: str) -> SnapshotHeader:
    with closing(_FS.open(path)) as file:
        return read_header(file)


def _print_rows(rows: list[Json], *, whole: bool) -> None:
    numbers = ("index", "term", "size")
    table = new_table(*numbers, "voters", "verified" if whole else "header", right=numbers, wraps="voters")
    corrupt = [row for row in rows if row["damage"]]
    for row in rows:
        if not row["damage"]:
            membership = row["membership"]
            assert isinstance(membership, dict)
            assert isinstance(row["size_bytes"], int)
            table.add_row(
                f"{row['index']:,}",
                f"{row['term']:,}",
                format_size(row["size_bytes"]),
                " ".join(membership["voters"]),
                "ok",
            )
    if len(corrupt) < len(rows):
        print_table(console(), table)
    for row in corrupt:
        console().print(f"! {row['file']}: {row['damage']}", style="red", soft_wrap=True)


@snapshot.command()
def export(
    directory: Directory,
    file: Annotated[str, typer.Argument(metavar="FILE", parser=values.path, help="Output file; must not exist.")],
    index: IndexOption = None,
    as_json: bool = JSON_OPTION,
) -> None:
    """Verify a snapshot and copy it to a file."""
    if os.path.lexists(file):
        raise ConfigError("FILE", file, "a path that does not exist yet")
    with _stopped(directory) as snapshots, closing(SnapshotStore.open(_FS, snapshots, _KEEP_ALL)) as store:
        meta = _chosen(store, directory, index)
        if meta.needs_files:
            meta = export_with_files(store, meta, StateDirectory(_FS, directory).path, file) or replace(
                meta, size_bytes=0
            )
        elif not meta.is_checkpoint:
            store.export(meta, file)
        if meta.is_checkpoint:
            raise ConfigError(
                "DIR",
                directory,
                f"a directory with a full snapshot. At index {meta.index} it has only a checkpoint of a state that"
                " is kept on disk: run `replog snapshot take` before stopping the node, or"
                f" `replog backup create {quote(file)}` while it is running",
            )
    _print_done(as_json, meta, f"exported the snapshot of index {meta.index} to {file}, {format_size(meta.size_bytes)}")


def _chosen(store: SnapshotStore, directory: str, index: int | None) -> SnapshotMeta:
    metas = store.all()
    if not metas:
        raise ConfigError("DIR", directory, "a data directory with a snapshot in it")
    if index is None:
        return metas[-1]
    for meta in metas:
        if meta.index == index:
            return meta
    raise ConfigError("--index", index, "one of " + ", ".join(str(meta.index) for meta in metas))


@snapshot.command("import")
def import_(
    directory: Directory,
    file: Annotated[
        str, typer.Argument(metavar="FILE", parser=values.path, help="A file from `replog snapshot export`.")
    ],
    node_id: Annotated[
        str, typer.Option("--node-id", parser=values.word, help="Node ID; required for a new directory.")
    ] = "",
    cluster_id: Annotated[
        str, typer.Option("--cluster-id", parser=values.word, help="Cluster ID; required for a new directory.")
    ] = "",
    as_json: bool = JSON_OPTION,
) -> None:
    """Install an exported snapshot in a data directory.

    This has the same effect as receiving it from the leader: a new node then needs only the later
    entries. A cluster's only voter has no leader to send those, so its directory is also recovered,
    as by `replog recover`.
    """
    if not Path(file).is_file():
        raise ConfigError("FILE", file, "a file that can be read")
    cluster, node = _identity(directory, node_id, cluster_id)
    # The file is checked before the directory is created, or migrated.
    check_stands_alone(verify_file(_FS, os.path.realpath(file)).meta, file)
    is_new = not os.path.exists(directory)
    with keeping_owner(directory):
        storage = DiskStorage.open(directory, cluster, node, _FS, prepare_segments=False)
        try:
            meta = storage.import_snapshot(os.path.realpath(file))
            is_restore = meta.membership.all_voters == {node.node_id} and storage.last_index == meta.index
        except MalformedMessage as error:
            raise ConfigError("FILE", file, f"a snapshot that is newer than what is in {directory} ({error})") from None
        finally:
            storage.close()
        if is_restore:  # no leader will send what followed the snapshot
            execute_lost_quorum_recovery(plan_lost_quorum_recovery(directory))
    if is_new and platform.is_root() and "SUDO_UID" in os.environ:
        print_warning(f"the new directory belongs to root; for another user: chown -R USER {quote(directory)}")
    message = f"{directory}: the state is now the snapshot of index {meta.index}, {format_size(meta.size_bytes)}"
    if is_restore:
        message += f"; {node.node_id} is its only voter, so it was recovered as by `replog recover {quote(directory)}`"
    _print_done(as_json, meta, message)


def _identity(directory: str, node_id: str, cluster_id: str) -> tuple[ClusterConfig, NodeConfig]:
    """The cluster and node config of `directory`: from its files, or from the options if new."""
    if not hard_state_file.exists(_FS, directory):
        if not node_id or not cluster_id:
            raise ConfigError(
                "DIR", directory, "the data directory of a node; for a new one --node-id and --cluster-id"
            )
        return ClusterConfig(cluster_id=cluster_id), NodeConfig(node_id=node_id, data_dir=directory)
    with _stopped(directory):
        stored = migration.load_hard_state(_FS, directory)
    for name, given, found in (("--node-id", node_id, stored.node_id), ("--cluster-id", cluster_id, stored.cluster_id)):
        if given and given != found:
            raise ConfigError(name, given, f"{found}, which {directory} belongs to")
    segments = wal.inspect(_FS, join(directory, WAL_DIRECTORY), wal.WalOptions(entry_bytes_max=DATA_BYTES_MAX)).segments
    cluster = ClusterConfig(cluster_id=stored.cluster_id)
    if segments:
        codec = segments[-1].codec
        cluster = replace(cluster, length_encoding=codec.length_encoding.label, checksum_type=codec.checksum_type.label)
    return cluster, NodeConfig(node_id=stored.node_id, data_dir=directory, snapshots_retained=_KEEP_ALL)


def _print_done(as_json: bool, meta: SnapshotMeta, message: str) -> None:
    print_result(
        as_json, {"done": message, "index": meta.index, "term": meta.term, "size_bytes": meta.size_bytes}, message
    )


# -- lost quorum ---------------------------------------------------------------------------------


@app.command()
def recover(
    directory: Directory,
    address: Annotated[
        str, typer.Option("--address", parser=values.address, help="New host:port of this node. Default: unchanged.")
    ] = "",
    yes: Annotated[bool, typer.Option("--yes", help="Apply the recovery. Without it, only print the plan.")] = False,
    as_json: bool = JSON_OPTION,
    as_new_cluster: Annotated[
        bool,
        typer.Option(
            "--as-new-cluster",
            help="Make a copy of a data directory an unrelated cluster, such as for tests. It needs --address.",
        ),
    ] = False,
    certificates: Annotated[
        str | None,
        typer.Option(
            "--certificates",
            envvar="REPLOG_CERTIFICATES",
            parser=values.path,
            help="Certificate directory with which to ask the old members for their leader.",
        ),
    ] = None,
) -> None:
    """Recover from quorum loss as a single-node cluster.

    Use this only when a majority is permanently lost. It prints which writes may be lost, and
    changes nothing without --yes.

    Stop every node first. If several nodes survive, choose the one whose last log entry has the
    highest term, and then the highest index. It warns if the old cluster still has a leader.

    With --as-new-cluster, DIR is a copy, and its original keeps running. The two clusters have the
    same data at first, and never affect each other.
    """
    if not hard_state_file.exists(_FS, directory):
        raise ConfigError("DIR", directory, "the data directory of a node (it has a file hard_state)")
    try:
        with keeping_owner(directory):
            plan = plan_lost_quorum_recovery(directory, address=address or None)
    except UnknownNode as error:
        if error.known:
            raise
        raise ConfigError(
            "DIR",
            directory,
            "a data directory that records a membership. If this one was wiped, recover another node; "
            "if it has the data, pass --address",
        ) from None
    if as_new_cluster:
        _make_new_cluster(plan, has_address=bool(address), yes=yes, as_json=as_json)
        return
    if not as_json:
        for line in plan.describe().splitlines():
            say(line)
    if leader := old_leader.find_leader(plan.former, certificates):
        print_warning(
            f"the cluster still has a leader, {leader}, so it needs no recovery, and a recovered node can stop it. "
            f"To make an independent cluster from a copy, run `replog recover {quote(directory)} --as-new-cluster`"
        )
    if not yes:
        print_result(as_json, {**plan.as_dict(), "executed": False}, "nothing was changed; pass --yes to recover")
        return
    with keeping_owner(directory):
        done = execute_lost_quorum_recovery(plan)
    if leader:
        advice = (
            "done, but the other nodes are still serving and may have newer writes, so keep their data. Do not start "
            f"{plan.node_id} at its original's address, where it would stop them. To make it an independent cluster, "
            f"run `replog recover {quote(directory)} --as-new-cluster`"
        )
    else:
        advice = (
            f"done: start {plan.node_id} again, wipe the others' directories (`replog reset DATA_DIR --yes`), start "
            "them without initial_members, and add them as learners (`replog member add-learner NODE ADDRESS`)"
        )
    print_result(as_json, {**plan.as_dict(), "executed": True, "membership_index": done.index}, advice)


def _make_new_cluster(plan: LostQuorumPlan, *, has_address: bool, yes: bool, as_json: bool) -> None:
    if yes and not has_address:  # nodes that join would dial the original at the recorded one
        raise ConfigError("--address", "", f"the host:port of the new cluster's node; {plan.address} is its original's")
    if not as_json:
        for line in describe_new_cluster(plan).splitlines():
            say(line)
    if yes:
        with keeping_owner(plan.directory):
            make_new_cluster(plan)
        message = (
            f"done: start {plan.node_id} at {plan.address}, without the original's initial_members, join and "
            f"backup_to. Other nodes can join it with join = {plan.address}"
        )
    else:
        options = "--yes" if has_address else "--address HOST:PORT and --yes"
        message = f"nothing was changed; pass {options} to make it a new cluster"
    result: Json = {name: getattr(plan, name) for name in ("directory", "cluster_id", "node_id", "last_index")}
    print_result(as_json, {**result, "address": plan.address if has_address else None, "executed": yes}, message)


# -- a directory that was moved ------------------------------------------------------------------


@app.command()
def moved(
    directory: Directory,
    addresses: Annotated[
        str | None,
        typer.Option(
            "--addresses",
            metavar="NAME=HOST:PORT,...",
            help="The new address of every member. Give the same list on each node.",
        ),
    ] = None,
    yes: Yes = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Confirm a moved data directory, or change the addresses of a stopped cluster.

    To change addresses, stop all nodes, run this with --addresses on each, and start them at the
    new addresses. No write is lost.

    After a confirmed copy the node rejoins under its previous identity. Do this only if the node
    was stopped during the copy and has not run on any other copy since. An older copy may lack
    votes and entries that the node acknowledged: do not confirm it, and the node rejoins as a
    learner.
    """
    moves = _move_addresses(directory, addresses, yes=yes) if addresses is not None else None
    with _stopped(directory):
        stored, is_format_1 = load_identity(_FS, directory), migration.is_format_1(_FS, directory)
        is_copy = stored.is_copy or bool(stored.copied_from)
        if is_copy and yes:
            stored = confirm_copy(_FS, directory)
    if is_format_1:
        message = f"{directory}: data format 1 does not detect copies, so it needs no confirmation; nothing was changed"
    elif not is_copy:
        message = f"{directory}: not a copy; nothing was changed"
    elif yes:
        message = f"{directory}: taken as the data directory {stored.incarnation} of {stored.node_id}"
    else:
        former = stored.copied_from or stored.incarnation
        message = (
            f"{directory}: a copy of the data directory {former} of {stored.node_id}; "
            "nothing was changed, pass --yes to confirm that it is the newest"
        )
    if as_json:
        result: Json = {"node_id": stored.node_id, "is_copy": is_copy, "executed": yes and (is_copy or bool(addresses))}
        emit_one(Form.JSON, result if moves is None else {**result, "addresses": moves})
        return
    if moves is None or is_copy:
        say(message)
    if moves is not None:
        for node, (old, new) in moves.items():
            say(f"{node}: {old} -> {new}" if old != new else f"{node}: {old} (unchanged)")
        say(
            f"done: update the addresses in the settings of {stored.node_id}, and start it"
            if yes
            else "nothing was changed; pass --yes to change the addresses"
        )


def _move_addresses(directory: str, addresses: str, *, yes: bool) -> dict[str, tuple[str, str]]:
    if not hard_state_file.exists(_FS, directory):
        raise ConfigError("DIR", directory, "the data directory of a node (it has a file hard_state)")
    with keeping_owner(directory):
        return record_move(directory, parsing.members("--addresses", addresses), dry_run=not yes)


# -- reset ----------------------------------------------------------------------------------------


@app.command()
def reset(
    directory: Directory,
    yes: Yes = False,
    delete: Annotated[bool, typer.Option("--delete", help="Delete the old files instead of keeping them.")] = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Empty a stopped node's data directory in place.

    At its next start the node rejoins as a learner, and gets the data from the leader. Do this only
    while a majority of the other voters has the data. The old files move to DIR/discarded-N, so
    this also works on a mount point.
    """
    has_data = _has_data(directory)
    kept = None
    if has_data:
        with _locked(directory):
            kept = reset_directory(directory, keep=not delete) if yes else None
    if not has_data:
        message = f"{directory}: already empty; nothing was changed"
    elif not yes:
        message = (
            f"{directory}: a reset {'deletes' if delete else 'sets aside'} this node's log, snapshots and vote, so a "
            "majority of the other voters must have the data; nothing was changed, pass --yes to reset it"
        )
    else:
        old = f"the old files are in {kept}" if kept else "the old files were deleted"
        message = f"{directory}: reset; {old}. Start the node, and it rejoins as a learner"
    print_result(as_json, {"executed": has_data and yes, "kept_in": kept}, message)


def _has_data(directory: str) -> bool:
    """Whether there is anything to reset. Raises `ConfigError` for any other kind of directory."""
    allowed = "the data directory of a node (it has a file hard_state, or segments in wal)"
    path = Path(directory)
    if not os.path.lexists(path):  # the path may be mistyped, so this is not a success
        advice = "This path does not exist: if it is the node's data_dir, no reset is needed, so start the node"
        raise ConfigError("DIR", directory, f"{allowed}. {advice}")
    if not path.is_dir():
        raise ConfigError("DIR", directory, allowed)
    try:
        if (path / "hard_state").exists() or any(path.glob("wal/*.wal")) or any(path.glob("snapshots/*.snap")):
            return True
        is_ours = (path / LOCK_NAME).is_file() or all(each.name == "lost+found" for each in path.iterdir())
        if not is_ours:
            raise ConfigError("DIR", directory, allowed)
        return bool(parts_of(directory))
    except OSError as error:
        raise storage_error(error, f"{directory}: reading the data directory") from error
