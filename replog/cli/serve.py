"""`replog serve`: run one node as a process."""

from __future__ import annotations

import os
from dataclasses import replace
from functools import partial
from typing import Annotated

import typer

from replog.backup.keys import parse_recipients
from replog.cli import values
from replog.cli.groups import Commands
from replog.cli.options import BackupRecipients
from replog.filesystem import OS_FILE_SYSTEM, anchored
from replog.server.config_file import Configuration, load
from replog.server.process import run
from replog.server.state_machine import MACHINE_HELP, check_machine
from replog.system.ownership import keeping_owner

app = Commands()


@app.command(short_help="Run one node until SIGTERM or Ctrl-C.")
def serve(
    machine: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[MACHINE]...", parser=values.word, help=f"{MACHINE_HELP} Default: kv, the key-value store."
        ),
    ] = None,
    config: Annotated[
        str | None,
        typer.Option(
            "--config",
            parser=values.path,
            help="TOML configuration file. REPLOG_* environment variables override it, or can be used instead.",
        ),
    ] = None,
    certificates: Annotated[
        str | None,
        typer.Option("--certificates", metavar="PATH", help="Node certificate directory, from `replog cert node`."),
    ] = None,
    backup_to: Annotated[
        str | None,
        typer.Option(
            "--backup-to",
            metavar="LOCATION",
            help="Folder or s3://BUCKET/PREFIX for continuous backup. Use the same on every node.",
        ),
    ] = None,
    backup_recipient: BackupRecipients = None,
    join: Annotated[
        list[str] | None,
        typer.Option(
            "--join",
            metavar="ADDRESSES",
            help="Seed addresses (host:port, separated by commas) at which an empty node finds its cluster.",
        ),
    ] = None,
    expected_size: Annotated[
        str | None,
        typer.Option(
            "--expected-size",
            metavar="NODES",
            help="Found a new cluster once this many empty nodes have met through --join.",
        ),
    ] = None,
    no_auto_replace: Annotated[
        bool,
        typer.Option("--no-auto-replace", help="As leader, leave the replacement of absent members to an operator."),
    ] = False,
    insecure: Annotated[
        bool, typer.Option("--insecure", help="Disable TLS. Allowed only on a loopback address.")
    ] = False,
    insecure_anywhere: Annotated[
        bool,
        typer.Option(
            "--insecure-anywhere",
            help="Allow --insecure on any address. Anyone who can connect can read and change everything.",
        ),
    ] = False,
) -> None:
    """Run one node until SIGTERM or Ctrl-C. SIGHUP reloads the configuration file.

    Exits with 0 after a clean shutdown, 1 after a failure at run time, and 2 if the node could not
    start, in which case nothing was changed.
    """
    app = ",".join(machine) if machine else None
    if app is not None:
        check_machine("MACHINE", app)
    parse_recipients("--backup-recipient", backup_recipient or [])
    given = {
        "REPLOG_CERTIFICATES": certificates,
        "REPLOG_BACKUP_TO": backup_to,
        "REPLOG_BACKUP_RECIPIENTS": ",".join(backup_recipient) if backup_recipient else None,
        "REPLOG_JOIN": ",".join(join) if join else None,
        "REPLOG_EXPECTED_SIZE": expected_size,
        "REPLOG_AUTO_REPLACE": "false" if no_auto_replace else None,
        "REPLOG_INSECURE": "true" if insecure else None,
        "REPLOG_INSECURE_ANYWHERE": "true" if insecure_anywhere else None,
    }
    environment = {**os.environ, **{name: value for name, value in given.items() if value is not None}}

    def read(path: str | None) -> Configuration:
        loaded = load(path, environment)
        return loaded if app is None else replace(loaded, process=replace(loaded.process, app=app))

    configuration = read(config)
    reload = partial(read, config and anchored(OS_FILE_SYSTEM, config))  # the application may call `os.chdir`
    with keeping_owner(configuration.node.directory):
        raise typer.Exit(run(configuration, reload=reload))
