"""`replog backup`: create, list and verify backups. `replog.cli.backup_restore` restores them."""

from __future__ import annotations

import asyncio
from typing import Annotated

import typer

from replog.backup import Backup, Catalog
from replog.backup.keys import parse_recipients
from replog.backup.location import parse_location
from replog.backup.manifest import format_time
from replog.cli import backup_restore
from replog.cli.backup_restore import KeyOptions, PointOptions
from replog.cli.cluster.calls import ClusterCalls
from replog.cli.exit_codes import EXIT_FAILURE
from replog.cli.groups import Commands
from replog.cli.options import Request, Where
from replog.cli.output import (
    JSON_OPTION,
    Form,
    Json,
    ProgressLine,
    emit,
    emit_one,
    format_size,
    print_result,
    print_warning,
    progress,
    say,
)
from replog.client.admin import AdminClient
from replog.client.backup import encrypts_backups
from replog.errors import (
    BackupCorrupt,
    BackupKeyMismatch,
    FormatUnknown,
    NodeStopped,
    PeerRefused,
    ReplogError,
    TryLater,
)
from replog.restore.sources import is_snapshot_file

app = Commands(name="backup", help="Create, list, verify and restore backups.")
SourceArgument = Annotated[
    str, typer.Argument(metavar="SOURCE", help="A backup file, a folder, or s3://BUCKET/PREFIX.")
]


@app.command()
def create(
    destination: Annotated[
        str,
        typer.Argument(
            metavar="DEST",
            help="A new file, as a path or s3://BUCKET/KEY. In a folder, or after a trailing /, the name is generated.",
        ),
    ],
    recipient: Annotated[
        list[str] | None,
        typer.Option(
            "--recipient",
            metavar="KEY",
            help="Encrypt to this public age key, instead of the cluster's. May be repeated.",
        ),
    ] = None,
    request: Request = Request(timeout=300.0),
) -> None:
    """Back up a running cluster without pausing writes.

    The backup contains every write that was acknowledged before the command began. It needs the
    admin role. --timeout limits each request, and not the whole transfer.
    """
    parse_location("DEST", destination)
    parse_recipients("--recipient", recipient or [])
    where = request.find()
    created = asyncio.run(_create(where, destination, request.timeout, recipient or []))
    print_result(
        request.as_json,
        _as_json(created),
        f"created {created.path}: cluster {created.source.cluster_id} at index {created.ranges[-1].last_index}, "
        f"{format_size(created.size_bytes)}{', encrypted' if created.recipients else ''}",
    )


async def _create(where: Where, destination: str, timeout: float, recipients: list[str]) -> Backup:
    """Try each node in turn. Followers come first, which spares the leader the work."""
    async with ClusterCalls(where.addresses, timeout, tls=where.tls) as calls:
        statuses = await calls.statuses()
    encrypting = {
        address: each for address, each in statuses.items() if not isinstance(each, str) and encrypts_backups(each)
    }
    if encrypting and not recipients:  # during a rolling restart, only some nodes have the keys
        statuses = {**encrypting}
    ranks = {address: 2 if isinstance(each, str) else each["role"] == "leader" for address, each in statuses.items()}
    addresses = sorted(ranks, key=ranks.__getitem__)
    errors: list[ReplogError] = []
    for address in addresses:
        try:
            async with AdminClient(address, timeout=timeout, tls=where.tls) as admin:
                with ProgressLine("written") as line:
                    return await admin.create_backup(destination, progress=line.show, recipients=recipients)
        except (TryLater, NodeStopped, PeerRefused) as error:
            errors.append(error)
    raise errors[0]


@app.command(name="list")
def list_backups(source: SourceArgument, keys: KeyOptions = KeyOptions(), as_json: bool = JSON_OPTION) -> None:
    """List the backups at a location, and the points that can be restored.

    It reads only names and manifests. Exits with 1 if there is no backup, or one is unreadable.
    """
    catalog = keys.catalog(source)
    if as_json:
        emit(Form.JSON, map(_as_json, catalog.backups))
    else:
        _print_backups(catalog)
    for error in catalog.unreadable.values():
        print_warning(error)
    if catalog.unreadable:
        raise typer.Exit(EXIT_FAILURE)


@app.command()
def verify(source: SourceArgument, keys: KeyOptions = KeyOptions(), as_json: bool = JSON_OPTION) -> None:
    """Read every backup at a location and check it.

    Exits with 1 if a file is corrupt, truncated, missing, of a newer format or cannot be decrypted.
    It also checks a file from `etcdctl snapshot save` or `replog snapshot export`.
    """
    if is_snapshot_file(source):
        _verify_snapshot_file(source, keys, as_json=as_json)
        return
    catalog = keys.catalog(source)
    with progress("verifying", sum(each.size_bytes for each in catalog.backups)) as advance:
        result = catalog.verify(advance)
    if as_json:
        backups = [_as_json(each) for each in catalog.backups]
        emit_one(
            Form.JSON, {"ok": not result.defects, "defects": result.defects, "gaps": result.gaps, "backups": backups}
        )
    else:
        for problem in (*result.gaps, *result.defects):
            print_warning(problem)
        if not result.defects:
            _print_backups(catalog)
            say("ok: all checksums match, and no file is missing")
    if result.defects:
        raise typer.Exit(EXIT_FAILURE)


def _verify_snapshot_file(source: str, keys: KeyOptions, *, as_json: bool) -> None:
    try:
        plan = backup_restore.plan_of(source, PointOptions(), keys)
        lines, defects = plan.describe().splitlines(), []
    except (BackupCorrupt, BackupKeyMismatch, FormatUnknown) as error:
        lines, defects = [], [str(error)]
    if as_json:
        emit_one(Form.JSON, {"ok": not defects, "defects": defects, "gaps": [], "backups": []})
    elif defects:
        print_warning(defects[0])
    else:
        for line in (*lines, "ok: all checksums match"):
            say(line)
    if defects:
        raise typer.Exit(EXIT_FAILURE)


def _print_backups(catalog: Catalog) -> None:
    for each in catalog.backups:
        kind = "continuous backup" if each.is_continuous else "backup"
        source, size = each.source, format_size(each.size_bytes)
        code = f", code version {source.code_version}" if source.code_version else ""
        say(f"{each.name}: {kind} of cluster {source.cluster_id} ({source.state_machine}), {size}{code}")
        for covered in each.ranges:
            say(f"  {covered}")


def _as_json(found: Backup) -> Json:
    return {
        "name": found.name,
        "path": found.path,
        "continuous": found.is_continuous,
        "cluster_id": found.source.cluster_id,
        "state_machine": found.source.state_machine,
        "cluster_version": found.source.cluster_version,
        "code_version": found.source.code_version,
        "size_bytes": found.size_bytes,
        "index": found.ranges[-1].last_index,
        "ranges": [
            {**each._asdict(), "first_time": format_time(each.first_time), "last_time": format_time(each.last_time)}
            for each in found.ranges
        ],
    }


app.add_typer(backup_restore.app)
