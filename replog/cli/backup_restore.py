"""`replog backup restore` and `replog backup log`, and the restore of a local cluster."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Annotated, Final

import typer

from replog.backup import Catalog
from replog.backup.manifest import format_time
from replog.cli import values
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.groups import Commands
from replog.cli.output import JSON_OPTION, Form, ProgressLine, emit, print_result, print_warning, say
from replog.cli.restore_trial import TrialInconclusive, runs_other_code, try_replay
from replog.errors import ApplicationOutdated, ConfigError
from replog.filesystem import OS_FILE_SYSTEM
from replog.kv.store import KeyValueStore
from replog.restore import RestorePlan, plan_restore, restore_node
from replog.restore.commands import CodeChange, LoggedCommand, logged_commands
from replog.restore.times import parse_time
from replog.server.config_file import PREFIX, load
from replog.storage.restore import check_target
from replog.system import platform
from replog.system.ownership import keeping_owner
from replog.text.escaping import quote

QUIET_SECONDS: Final = 1.0
"""A faster pass over the backup shows no progress."""

app = Commands()

Source = Annotated[
    str,
    typer.Argument(
        metavar="SOURCE",
        help="A backup file, folder or s3:// URL, or a file from `etcdctl snapshot save` or `replog snapshot export`.",
    ),
]
ToIndex = Annotated[int | None, typer.Option("--to-index", min=1, help="Restore up to and including this log entry.")]
ToTime = Annotated[
    str | None,
    typer.Option(
        "--to-time",
        metavar="TIME",
        help="Restore what was written by this time, such as 2026-03-01T14:30:00Z. Without a zone it is local time.",
    ),
]
BackupName = Annotated[
    str, typer.Option("--backup", metavar="NAME", help="One backup at SOURCE, as named by `replog backup list`.")
]
Identity = Annotated[
    list[str] | None,
    typer.Option(
        "--identity", metavar="FILE", help="Private key file of an encrypted backup, from age-keygen. May be repeated."
    ),
]
AllowUnencrypted = Annotated[
    bool, typer.Option("--allow-unencrypted", help="With --identity, also accept files that are not encrypted.")
]
Force = Annotated[bool, typer.Option("--force", help="Delete the node data that is already in the data directory.")]


@dataclass(frozen=True)
class KeyOptions:
    identity: Identity = None
    allow_unencrypted: AllowUnencrypted = False

    def catalog(self, source: str) -> Catalog:
        return Catalog(source, identities=self.identity or (), allow_unencrypted=self.allow_unencrypted)


@dataclass(frozen=True)
class PointOptions:
    to_index: ToIndex = None
    to_time: ToTime = None
    backup: BackupName = ""


def plan_of(source: str, point: PointOptions, keys: KeyOptions, *, skip_hash_check: bool = False) -> RestorePlan:
    """`plan_restore`, with errors that name the options."""
    if point.to_index is not None and point.to_time is not None:
        raise typer.BadParameter("--to-index and --to-time are mutually exclusive")
    with ProgressLine("verified", quiet_seconds=QUIET_SECONDS) as line:
        return plan_restore(
            source,
            to_index=point.to_index,
            to_time=_time("--to-time", point.to_time),
            backup=point.backup,
            skip_hash_check=skip_hash_check,
            identities=keys.identity or (),
            allow_unencrypted=keys.allow_unencrypted,
            progress=line.show,
        )


@app.command(short_help="Restore one node of a new cluster.")
def restore(
    source: Source,
    config: Annotated[
        str | None,
        typer.Option(
            "--config",
            parser=values.path,
            help="The new node's TOML configuration file, as for `replog serve`. REPLOG_* variables override it.",
        ),
    ] = None,
    data_dir: Annotated[str | None, typer.Option("--data-dir", metavar="PATH", help="Overrides data_dir.")] = None,
    node_id: Annotated[str | None, typer.Option("--node-id", metavar="NAME", help="Overrides node_id.")] = None,
    cluster_id: Annotated[
        str | None, typer.Option("--cluster-id", metavar="NAME", help="Overrides cluster_id.")
    ] = None,
    initial_members: Annotated[
        str | None,
        typer.Option(
            "--initial-members",
            metavar="NAME=HOST:PORT,...",
            help="Overrides initial_members: the voters of the new cluster.",
        ),
    ] = None,
    point: PointOptions = PointOptions(),
    keys: KeyOptions = KeyOptions(),
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Verify the source and show the plan. It needs no node settings.")
    ] = False,
    check: Annotated[
        bool | None,
        typer.Option(
            "--check/--no-check",
            help="First replay the backup on a temporary node, and change nothing if the code in `app` cannot. "
            "With --dry-run, the old node may be running. By default, this is done if that code is not the backup's.",
            show_default=False,
        ),
    ] = None,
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
    flags = {"DATA_DIR": data_dir, "NODE_ID": node_id, "CLUSTER_ID": cluster_id, "INITIAL_MEMBERS": initial_members}
    given = {PREFIX + name: value for name, value in flags.items() if value is not None}
    # A restore opens no listener and asks no seed, so it needs no certificates and ignores `join`.
    no_seeds = {PREFIX + "JOIN": "", PREFIX + "EXPECTED_SIZE": "0"}
    environment = {PREFIX + "INSECURE": "true", **os.environ, **no_seeds, **given}
    has_node = config is not None or bool(given) or PREFIX + "NODE_ID" in environment
    if not has_node and (check or not dry_run):
        raise typer.BadParameter("name the new node with --config, or with --node-id, --data-dir and --initial-members")
    target = load(config, environment) if has_node else None
    if target is not None:  # before the source is read, which may take long
        if not target.cluster.initial_members:
            raise typer.BadParameter("list the new voters with --initial-members NAME=HOST:PORT,...")
        check_target(target.cluster, target.node, OS_FILE_SYSTEM, force=force or dry_run)
    plan = plan_of(source, point, keys, skip_hash_check=skip_hash_check)
    lines = plan.describe().splitlines()
    if keep_revisions and plan.later_entries:
        print_warning(
            "the backup has entries after this point. If any is a write, --keep-revisions gives out its revisions and"
            " fencing tokens a second time, and clients do not notice; omit the option"
        )
    if target is not None:
        cluster, node = target.cluster, target.node
        if config is not None and _lacks_machine(plan, target.process.app):
            print_warning(
                f"the node is configured as a key-value store, but the backup is of {plan.state_machine}; set app,"
                " or name the state machine in `replog serve`"
            )
        is_new = not os.path.exists(node.directory)
        replaces = check_target(cluster, node, OS_FILE_SYSTEM, force=True)
        if check or (check is None and runs_other_code(plan, target, config, environment)):
            try:
                if try_replay(plan, target, config, environment):
                    lines.append(f"check: {target.process.app} replays the backup")
            except ApplicationOutdated:
                for note in plan.notes:  # one may name an earlier point that this code can restore
                    say(note, stderr=True)
                raise
            except TrialInconclusive as reason:
                if replaces and (force or not dry_run):  # a dry run must predict the real one
                    raise NegativeAnswer(
                        f"the replay was not checked: {reason}; nothing was changed. Set the old data aside with "
                        "`replog reset DATA_DIR --yes`, or pass --no-check to delete it anyway"
                    ) from reason
                print_warning(f"the replay was not checked: {reason}")
        with keeping_owner(node.directory), ProgressLine("restored", quiet_seconds=QUIET_SECONDS) as line:
            restore_node(
                plan,
                cluster,
                node,
                force=force or dry_run,
                keep_revisions=keep_revisions,
                dry_run=dry_run,
                progress=line.show,
            )
        members = ", ".join(f"{name}={address}" for name, address in sorted(cluster.initial_members.items()))
        lines.append(f"target: node {node.node_id} of cluster {cluster.cluster_id} ({members}) in {node.directory}")
        if replaces:
            lines.append(
                "the data in that directory " + ("would be deleted, with --force" if dry_run else "was deleted")
            )
        if is_new and not dry_run and platform.is_root() and "SUDO_UID" in os.environ:
            print_warning(f"the directory belongs to root; for another user: chown -R USER {quote(node.directory)}")
    lines.append("dry run: nothing was changed" if dry_run else "restored; start the node with the same settings")
    print_result(as_json, {**plan.as_dict(), "executed": not dry_run}, *lines)


def _time(option: str, text: str | None) -> datetime | None:
    return parse_time(option, text) if text is not None else None


def _lacks_machine(plan: RestorePlan, machine: str) -> bool:
    """Whether `replog serve` would run the key-value store on the data of another state machine."""
    return machine == "kv" and plan.state_machine not in ("", KeyValueStore.__name__)


def require_machine(plan: RestorePlan, machine: str) -> None:
    """Raise `ConfigError` if the backup needs an `--app`, and `machine` is the default."""
    if _lacks_machine(plan, machine):
        services = {"SQLService": "sql", "EventLogService": "events"}
        needed = services.get(plan.state_machine, f"{plan.state_machine}, as module:Class")
        raise ConfigError("--app", machine, f"the backup's state machine, {needed}")


def restore_local_nodes(plan: RestorePlan, config_paths: Iterable[str], *, force: bool) -> None:
    """Restore the nodes of `replog up`. All of them are checked before any is changed."""
    targets = [load(path, {}) for path in config_paths]
    for target in targets:
        require_machine(plan, target.process.app)
    for dry_run in (True, False):
        for target in targets:
            restore_node(plan, target.cluster, target.node, force=force, dry_run=dry_run)
    for line in plan.describe().splitlines():
        say(line)


@app.command(short_help="Show the commands in a backup, to find a point to restore.")
def log(
    source: Annotated[str, typer.Argument(metavar="SOURCE", help="A backup file, folder or s3:// URL.")],
    grep: Annotated[str, typer.Option("--grep", metavar="TEXT", help="Show only commands that contain this.")] = "",
    since: Annotated[str | None, typer.Option("--since", metavar="TIME", help="Begin at this time.")] = None,
    until: Annotated[str | None, typer.Option("--until", metavar="TIME", help="End at this time.")] = None,
    limit: Annotated[int, typer.Option("--limit", min=0, help="Show only the last so many; 0 for all.")] = 0,
    backup: BackupName = "",
    keys: KeyOptions = KeyOptions(),
    as_json: bool = JSON_OPTION,
) -> None:
    """Show the commands in a backup with their indexes and times, to find a point to restore.

    Commands of objects, the key-value store, SQL and the event log are decoded, without their data.
    --json has that text as `summary`. Its `command` has the escaped bytes of objects and events.
    A command that was refused when it was applied is shown too. A line marks each change of the
    code, also with --grep; --json gives each command's `code_version` instead.
    """
    start, end = _time("--since", since), _time("--until", until)
    catalog = keys.catalog(source)
    searched = catalog.newest(backup)
    if not backup and (others := [each.name for each in catalog.backups if each is not searched]):
        names = ", ".join(["...", *others[-5:]] if len(others) > 5 else others)
        print_warning(f"searched only {searched.name}; select an earlier backup with --backup: {names}")
    matching = logged_commands(catalog, backup=backup, since=start, until=end, containing=grep)
    shown = _last(limit, matching) if limit else matching
    if as_json:
        rows = (
            {
                "index": each.index,
                "time": format_time(each.time),
                "command": each.text,
                "summary": each.summary,
                "code_version": each.code_version,
            }
            for each in shown
            if isinstance(each, LoggedCommand)
        )
        emit(Form.JSON, rows)
        return
    for each in shown:
        say(f"{each.index:>10}  {format_time(each.time)}  {each.summary}")


def _last(limit: int, matching: Iterable[LoggedCommand | CodeChange]) -> list[LoggedCommand | CodeChange]:
    """Return the last `limit` commands, with the changes of the code since the one before them."""
    commands: deque[LoggedCommand] = deque(maxlen=limit + 1)
    changes, count = [], 0
    for each in matching:
        if isinstance(each, CodeChange):
            changes.append(each)
        else:
            commands.append(each)
            count += 1
    if count > limit:
        say(f"{count - limit} earlier matches are not shown; omit --limit to see all", stderr=True)
        last_omitted = commands.popleft()
        changes = [each for each in changes if each.index > last_omitted.index]
    kept: list[LoggedCommand | CodeChange] = [*commands, *changes]
    return sorted(kept, key=lambda each: each.index)
