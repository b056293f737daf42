"""`replog check`: compare new application code with a cluster or a data directory."""

from __future__ import annotations

import asyncio
from typing import Annotated, Final

import typer

from replog.cli import values
from replog.cli.exit_codes import EXIT_FAILURE
from replog.cli.groups import Commands
from replog.cli.options import Request
from replog.cli.output import Form, emit, say
from replog.errors import ReplogError, Unavailable, WrongClass
from replog.server.state_machine import MACHINE_HELP, load_application, module_names
from replog.statemachine import StateMachine
from replog.statemachine.hooks import hooks_of
from replog.validation import parsing

app = Commands()
_ADDED: Final = "this code adds {}; a rollback must confirm that it discards those values"
_LEFT_BEHIND: Final = (
    "the migration takes nothing from {}, so its stored value is discarded. To keep it, read it from the old object"
)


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
    label: Annotated[
        str,
        typer.Option(
            "--code-version", envvar="REPLOG_CODE_VERSION", help="The new `code_version`, if your nodes set one."
        ),
    ] = "",
    discard: Annotated[
        str,
        typer.Option(
            "--discard", envvar="REPLOG_DISCARD", help="The setting `discard`, if your nodes will start with one."
        ),
    ] = "",
    is_rollback: Annotated[
        bool,
        typer.Option("--rollback", help="The code is an earlier release, so only warn of methods that it lacks."),
    ] = False,
    request: Request = Request(),
) -> None:
    """Check that new application code can be deployed. Nothing is changed.

    For replicated objects and a data directory, it restores the snapshot, replays the log and
    completes the upgrade in memory. Against a cluster, it compares schemas. Exits with 1 if a
    change can stop a node or change stored data.

    For any state machine, a note says if behaviour may change because the code version differs.
    Notes go to standard error, and never affect the exit code.
    """
    from replog.objects.evolution.compatibility import UpgradeFinding
    from replog.objects.evolution.remedies import unknown_discard
    from replog.server.upgrade_check import check_cluster, check_directory, trial_machine

    label, name = label.strip(), ",".join(machine)
    try:
        loaded = load_application(name)
        if isinstance(loaded, StateMachine) and not hooks_of(loaded).traits.has_fixed_rules:
            notes = _version_notes(loaded, label, name, data_dir, request)
            _print_notes(notes)
            if not request.as_json:
                if not notes:
                    say("the code version equals the one in force")
                say("only the code version was compared, because a StateMachine has no schema")
            return
        code = trial_machine(loaded, keeps_objects=False)
        code.code.is_checked_as_rollback = is_rollback
        if paths := [each for each in parsing.items("--discard", discard) if each.strip("[]")]:
            code._replog_discard(paths)
    except WrongClass as error:
        findings = [UpgradeFinding(str(error))]
    else:
        code.code_label, code.served_modules = label, module_names(name)
        if data_dir is not None:
            findings = check_directory(code, data_dir)
        else:
            where = request.find(name)
            checking = check_cluster(
                code, where.addresses, cluster_id=where.cluster_id, tls=where.tls, timeout=request.timeout
            )
            findings = asyncio.run(checking)
        _print_notes([*map(unknown_discard, code.unknown_discards)])
        if not any(each.is_error for each in findings):  # the notes say how to deploy
            try:
                notes = code.notes or _version_notes(code, label, name, data_dir, request)
            except (ReplogError, OSError) as error:
                notes = [f"the code version in force cannot be read: {error}"]
            _print_notes([*notes, *(f"this code discards the values of {path}" for path in code.discarded)])
            if code.added and not is_rollback:
                _print_notes([_ADDED.format(", ".join(code.added))])
            _print_notes([*map(_LEFT_BEHIND.format, code.left_behind), *code.advice])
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


def _version_notes(machine: StateMachine, label: str, app: str, data_dir: str | None, request: Request) -> list[str]:
    from replog.cli.cluster.calls import ask
    from replog.client.cluster_report import report_of
    from replog.node.code_version import identify_code
    from replog.server.code_check import version_in_directory, version_notes

    if data_dir is not None:
        in_force = version_in_directory(data_dir)
    else:
        report = report_of(ask(request, lambda calls: calls.statuses(), app=app))
        if report.cluster_id is None:
            raise Unavailable("; ".join(report.notes))
        in_force = report.code_version_in_force
    served, embedded = identify_code(machine, label, module_names(app)), identify_code(machine, label)
    return version_notes(served.name(in_force), embedded.name(in_force), in_force)


def _print_notes(notes: list[str]) -> None:
    for each in notes:
        say(f"note: {each}", stderr=True)
