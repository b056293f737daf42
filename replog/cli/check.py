"""`replog check`: compare new application code with a cluster or a data directory."""

from __future__ import annotations

import asyncio
from typing import Annotated

import typer

from replog.cli import values
from replog.cli.exit_codes import EXIT_FAILURE
from replog.cli.groups import Commands
from replog.cli.options import Request
from replog.cli.output import Form, emit, say
from replog.errors import WrongClass
from replog.server.state_machine import MACHINE_HELP, load_application

app = Commands()


@app.command(short_help="Check new application code against a cluster or a data directory.")
def check(
    machine: Annotated[list[str], typer.Argument(metavar="MACHINE...", parser=values.word, help=MACHINE_HELP)],
    data_dir: Annotated[
        str | None,
        typer.Option(
            "--data-dir",
            parser=values.path,
            help="Check this data directory instead of a cluster. Its node may be running.",
        ),
    ] = None,
    strict: Annotated[bool, typer.Option("--strict", help="Exit with 1 for warnings too.")] = False,
    request: Request = Request(),
) -> None:
    """Check that new code for replicated objects can be deployed. Nothing is changed.

    Against a data directory, it restores the snapshot, replays the log and completes the upgrade in
    memory. Against a cluster, it compares schemas. Exits with 1 if a change can stop a node or
    change stored data.
    """
    from replog.objects.evolution.compatibility import UpgradeFinding
    from replog.server.upgrade_check import check_cluster, check_directory, trial_machine

    try:
        code = trial_machine(load_application(",".join(machine)))
    except WrongClass as error:
        findings = [UpgradeFinding(str(error))]
    else:
        if data_dir is not None:
            findings = check_directory(code, data_dir)
        else:
            where = request.find()
            checking = check_cluster(
                code, where.addresses, cluster_id=where.cluster_id, tls=where.tls, timeout=request.timeout
            )
            findings = asyncio.run(checking)
    errors = sum(each.is_error for each in findings)
    if request.as_json:
        emit(
            Form.JSON,
            [{"level": "error" if each.is_error else "warning", "message": each.message} for each in findings],
        )
    else:
        for each in findings:
            say(each)
        say(f"{'incompatible' if errors else 'compatible'} (errors: {errors}, warnings: {len(findings) - errors})")
    if errors or (strict and findings):
        raise typer.Exit(EXIT_FAILURE)
