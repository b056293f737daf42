"""`replog backup restore` and `replog backup log`, and the restore of a local cluster."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterable
from datetime import datetime
from typing import TYPE_CHECKING, Annotated

import typer

from replog.cli import values
from replog.cli.output import JSON_OPTION, Form, emit, emit_one, say
from replog.errors import ConfigError
from replog.system import platform
from replog.system.ownership import keeping_owner
from replog.text.escaping import quote

if TYPE_CHECKING:
    from replog.restore import RestorePlan
    from replog.server.config_file import Configuration

Source = Annotated[
    str,
    typer.Argument(
        metavar="SOURCE",
        help="A backup file, folder or s3:// URL, or a file from `etcdctl snapshot save` or `replog snapshot export`.",
        show_default=False,
    ),
]
ToIndex = Annotated[
    int | None,
    typer.Option("--to-index", min=1, help="Restore up to and including this log entry.", show_default=False),
]
ToTime = Annotated[
    str | None,
    typer.Option(
        "--to-time",
        metavar="TIME",
        help="Restore what was written by this time, such as 2026-03-01T14:30:00Z. Without a zone it is local time.",
        show_default=False,
    ),
]
BackupName = Annotated[
    str,
    typer.Option(
        "--backup", metavar="NAME", help="One backup at SOURCE, as named by `replog backup list`.", show_default=False
    ),
]
Identity = Annotated[
    list[str] | None,
    typer.Option(
        "--identity",
        metavar="FILE",
        help="Private key file of an encrypted backup, from age-keygen. May be repeated.",
        show_default=False,
    ),
]
AllowUnencrypted = Annotated[
    bool, typer.Option("--allow-unencrypted", help="With --identity, also accept files that are not encrypted.")
]
Force = Annotated[bool, typer.Option("--force", help="Delete the node data that is already in the data directory.")]


def register(backup: typer.Typer) -> None:
    """Add `restore` and `log` to `replog backup`."""
    backup.command(short_help="Restore one node of a new cluster.")(restore)
    backup.command(short_help="Show the commands in a backup, to find a point to restore.")(log)


def restore(
    source: Source,
    config: Annotated[
        str | None,
        typer.Option(
            "--config",
            parser=values.path,
            help="The new node's TOML configuration file, as for `replog serve`. REPLOG_* variables override it.",
            show_default=False,
        ),
    ] = None,
    data_dir: Annotated[
        str | None, typer.Option("--data-dir", metavar="PATH", help="Overrides data_dir.", show_default=False)
    ] = None,
    node_id: Annotated[
        str | None, typer.Option("--node-id", metavar="NAME", help="Overrides node_id.", show_default=False)
    ] = None,
    cluster_id: Annotated[
        str | None, typer.Option("--cluster-id", metavar="NAME", help="Overrides cluster_id.", show_default=False)
    ] = None,
    initial_members: Annotated[
        str | None,
        typer.Option(
            "--initial-members",
            metavar="NAME=HOST:PORT,...",
            help="Overrides initial_members: the voters of the new cluster.",
            show_default=False,
        ),
    ] = None,
    to_index: ToIndex = None,
    to_time: ToTime = None,
    backup: BackupName = "",
    identity: Identity = None,
    allow_unencrypted: AllowUnencrypted = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Verify the source and show the plan. It needs no node settings.")
    ] = False,
    force: Force = False,
    keep_revisions: Annotated[
        bool,
        typer.Option(
            "--keep-revisions",
            help="Continue at the backup's revision, with its key history. Safe only if the old cluster accepted no "
            "write after the backup, as in a migration.",
        ),
    ] = False,
    skip_hash_check: Annotated[
        bool, typer.Option("--skip-hash-check", help="Accept an etcd database that was copied from a data directory.")
    ] = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Restore one node of a new cluster, with any names, addresses and size.

    Run it on each node in initial_members, with the same source and point, and then start them. The
    new cluster never contacts or accepts the old members. Revisions and fencing tokens jump ahead,
    and old watches and sessions end.
    """
    from replog.restore import restore_node
    from replog.server.config_file import PREFIX, load

    flags = {"DATA_DIR": data_dir, "NODE_ID": node_id, "CLUSTER_ID": cluster_id, "INITIAL_MEMBERS": initial_members}
    given = {PREFIX + name: value for name, value in flags.items() if value is not None}
    # A restore opens no listener, so it does not ask for certificates.
    environment = {PREFIX + "INSECURE": "true", **os.environ, **given}
    has_node = config is not None or bool(given) or PREFIX + "NODE_ID" in environment
    if not has_node and not dry_run:
        raise typer.BadParameter("name the new node with --config, or with --node-id, --data-dir and --initial-members")
    target = load(config, environment) if has_node else None
    if target is not None:
        _check_target(target, force=force or dry_run)
    plan = plan_of(
        source,
        to_index,
        to_time,
        backup=backup,
        skip_hash_check=skip_hash_check,
        identity=identity,
        allow_unencrypted=allow_unencrypted,
    )
    lines = plan.describe().splitlines()
    if target is not None:
        cluster, node = target.cluster, target.node
        if config is not None and _lacks_machine(plan, target):
            say(
                f"! the node is configured as a key-value store, but the backup is of {plan.state_machine}; set app",
                stderr=True,
            )
        is_new = not os.path.exists(node.directory)
        replaces = _check_target(target, force=True)
        with keeping_owner(node.directory):
            restore_node(plan, cluster, node, force=force or dry_run, keep_revisions=keep_revisions, dry_run=dry_run)
        members = ", ".join(f"{name}={address}" for name, address in sorted(cluster.initial_members.items()))
        lines.append(f"target: node {node.node_id} of cluster {cluster.cluster_id} ({members}) in {node.directory}")
        if replaces:
            lines.append(
                "the data in that directory " + ("would be deleted, with --force" if dry_run else "was deleted")
            )
        if is_new and not dry_run and platform.is_root() and "SUDO_UID" in os.environ:
            say(
                f"! the directory belongs to root; for another user: chown -R USER {quote(node.directory)}", stderr=True
            )
    if as_json:
        emit_one(Form.JSON, {**plan.as_dict(), "executed": not dry_run})
        return
    lines.append("dry run: nothing was changed" if dry_run else "restored; start the node with the same settings")
    for line in lines:
        say(line)


def plan_of(
    source: str,
    to_index: int | None,
    to_time: str | None,
    *,
    backup: str = "",
    skip_hash_check: bool = False,
    identity: Identity = None,
    allow_unencrypted: AllowUnencrypted = False,
) -> RestorePlan:
    """`plan_restore`, with errors that name the options."""
    from replog.restore import plan_restore

    if to_index is not None and to_time is not None:
        raise typer.BadParameter("--to-index and --to-time are mutually exclusive")
    time = _time("--to-time", to_time)
    return plan_restore(
        source,
        to_index=to_index,
        to_time=time,
        backup=backup,
        skip_hash_check=skip_hash_check,
        identities=identity or (),
        allow_unencrypted=allow_unencrypted,
    )


def _time(option: str, text: str | None) -> datetime | None:
    from replog.restore.times import parse_time

    return parse_time(option, text) if text is not None else None


def _check_target(target: Configuration, *, force: bool) -> bool:
    """Fail before the source is read, which may take long. Returns whether there is data."""
    from replog.filesystem import OS_FILE_SYSTEM
    from replog.storage.restore import check_target

    return check_target(target.cluster, target.node, OS_FILE_SYSTEM, force=force)


def _lacks_machine(plan: RestorePlan, target: Configuration) -> bool:
    """Whether `replog serve` would run the key-value store on the data of another state machine."""
    from replog.kv.store import KeyValueStore

    return target.process.app == "kv" and plan.state_machine not in ("", KeyValueStore.__name__)


def restore_local_nodes(plan: RestorePlan, config_paths: Iterable[str], *, force: bool) -> None:
    """Restore the nodes of `replog up`. All of them are checked before any is changed."""
    from replog.restore import restore_node
    from replog.server.config_file import load

    targets = [load(path, {}) for path in config_paths]
    if any(_lacks_machine(plan, target) for target in targets):
        raise ConfigError("--app", "kv", f"the backup's state machine, {plan.state_machine}, as module:Class")
    for dry_run in (True, False):
        for target in targets:
            restore_node(plan, target.cluster, target.node, force=force, dry_run=dry_run)
    for line in plan.describe().splitlines():
        say(line)


def log(
    source: Annotated[
        str, typer.Argument(metavar="SOURCE", help="A backup file, folder or s3:// URL.", show_default=False)
    ],
    grep: Annotated[
        str, typer.Option("--grep", metavar="TEXT", help="Show only commands that contain this.", show_default=False)
    ] = "",
    since: Annotated[
        str | None, typer.Option("--since", metavar="TIME", help="Begin at this time.", show_default=False)
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", metavar="TIME", help="End at this time.", show_default=False)
    ] = None,
    limit: Annotated[int, typer.Option("--limit", min=0, help="Show only the last so many; 0 for all.")] = 50,
    backup: BackupName = "",
    identity: Identity = None,
    allow_unencrypted: AllowUnencrypted = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Show the commands in a backup with their indexes and times, to find a point to restore.

    Commands of the key-value store are decoded, without their values. A command that was refused
    when it was applied is shown too.
    """
    from replog.backup import Catalog
    from replog.backup.manifest import format_time
    from replog.restore.commands import logged_commands

    start, end = _time("--since", since), _time("--until", until)
    catalog = Catalog(source, identities=identity or (), allow_unencrypted=allow_unencrypted)
    searched = catalog.newest(backup)
    if not backup and (others := [each.name for each in catalog.backups if each is not searched]):
        names = ", ".join(["...", *others[-5:]] if len(others) > 5 else others)
        say(f"! searched only {searched.name}; select an earlier backup with --backup: {names}", stderr=True)
    found = logged_commands(catalog, backup=backup, since=start, until=end)
    matching = (each for each in found if grep in each.text)
    shown = deque(matching, maxlen=limit) if limit else matching
    if as_json:
        emit(Form.JSON, ({"index": each.index, "time": format_time(each.time), "command": each.text} for each in shown))
        return
    for each in shown:
        say(f"{each.index:>10}  {format_time(each.time)}  {each.text}")
