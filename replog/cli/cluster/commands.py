"""`replog status`, `transfer-leader`, `scrub` and `snapshot take`, for a running cluster.

Exit codes: 0 success; 1 failure (no leader, or a timeout); 2 invalid usage, or the cluster rejected
the request and nothing was changed.
"""

from __future__ import annotations

from typing import Annotated

import typer

from replog.cli.cluster import offline, reset
from replog.cli.cluster.common import ask, checked_name, do_at_leader, show_report
from replog.cli.cluster.members import member
from replog.cli.cluster.tables import print_status
from replog.cli.exit_codes import EXIT_DAMAGE
from replog.cli.options import ClientCertificates, Directory, Endpoints, Timeout, find_cluster
from replog.cli.output import JSON_OPTION, Form, emit_one, say
from replog.client.admin import AdminClient
from replog.errors import ReplogError
from replog.security.discovery import DIRECTORY_DEFAULT

snapshot = typer.Typer(
    name="snapshot",
    help="Take, verify, export and import snapshots.",
    no_args_is_help=True,
    rich_markup_mode=None,
)


def register(root: typer.Typer) -> None:
    """Add the commands to the command line."""
    root.command()(status)
    root.add_typer(member)
    root.command(name="transfer-leader")(transfer_leader)
    root.command()(scrub)
    offline.register(root, snapshot)
    root.command()(reset.reset)
    root.add_typer(snapshot)


# -- the cluster ---------------------------------------------------------------------------------


def status(
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = 5.0,
    as_json: bool = JSON_OPTION,
) -> None:
    """Show each node's role and replication progress.

    Exits with 1 if there is no leader.
    """
    show_report(find_cluster(endpoints, directory, certificates), timeout, as_json, print_status)


def transfer_leader(
    node: Annotated[
        str, typer.Argument(metavar="NODE", help="The new leader. Default: the follower with the longest log.")
    ] = "",
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = 10.0,
    as_json: bool = JSON_OPTION,
) -> None:
    """Transfer leadership to another voter."""
    target = checked_name(node) if node else None
    do_at_leader(
        find_cluster(endpoints, directory, certificates),
        timeout,
        as_json,
        lambda admin: admin.transfer_leadership(target),
    )


def scrub(
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = 600.0,
    as_json: bool = JSON_OPTION,
) -> None:
    """Verify the files of each endpoint now, and repair corruption from the other members.

    Exits with 1 if a node does not respond, or has corruption that is not repaired yet.
    """
    where = find_cluster(endpoints, directory, certificates)
    _print_each(ask(where, timeout, lambda calls: calls.at_each(AdminClient.scrub)), as_json)


# -- snapshots -----------------------------------------------------------------------------------


@snapshot.command()
def take(
    endpoints: Endpoints = None,
    directory: Directory = DIRECTORY_DEFAULT,
    certificates: ClientCertificates = None,
    timeout: Timeout = 300.0,
    as_json: bool = JSON_OPTION,
) -> None:
    """Take a snapshot on each endpoint. Exits with 1 if any of them fails."""
    answers = ask(
        find_cluster(endpoints, directory, certificates),
        timeout,
        lambda calls: calls.at_each(AdminClient.take_snapshot),
    )
    _print_each(answers, as_json)


def _print_each(answers: dict[str, str | ReplogError], as_json: bool) -> None:
    for address, answer in answers.items():
        failed = isinstance(answer, ReplogError)
        if as_json:
            emit_one(
                Form.JSON,
                {"address": address, "failed": str(answer)} if failed else {"address": address, "done": answer},
            )
        else:
            say(f"{address}: {answer}", stderr=failed)
    if any(isinstance(answer, ReplogError) for answer in answers.values()):
        raise typer.Exit(EXIT_DAMAGE)
