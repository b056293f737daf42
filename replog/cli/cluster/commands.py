"""`replog status`, `transfer-leader`, `scrub` and `snapshot take`, for a running cluster.

Exit codes: 0 success; 1 failure (no leader, or a timeout); 2 invalid usage, or the cluster rejected
the request and nothing was changed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Annotated

import typer

from replog.cli.cluster import offline
from replog.cli.cluster.calls import ask, checked_name, do_at_leader, show_report
from replog.cli.cluster.members import member
from replog.cli.cluster.tables import print_status
from replog.cli.clusters import ProjectCluster
from replog.cli.exit_codes import EXIT_FAILURE, NegativeAnswer
from replog.cli.groups import Commands
from replog.cli.options import Request
from replog.cli.output import Form, emit_one, print_result, say
from replog.client.admin import AdminClient
from replog.errors import ReplogError
from replog.text.escaping import quote

app = Commands()
snapshot = Commands(name="snapshot", help="Take, verify, export and import snapshots.")
snapshot.add_typer(offline.snapshot)
for _group in (offline.app, member, snapshot):
    app.add_typer(_group)


@app.command()
def status(request: Request = Request(timeout=5.0)) -> None:
    """Show each node's role and replication progress.

    Exits with 1 if the leader is missing or too busy to answer, or if a node is stuck in a query.
    In a project with several services, it shows each cluster, and exits with 1 if any has failed.
    """
    if "endpoints" in request.typed or len(clusters := request.clusters()) < 2:
        show_report(request, print_status, checks_progress=True)
    elif not all([_show_one_of_several(request, each, is_first=each is clusters[0]) for each in clusters]):  # noqa: C419 - each is shown
        raise typer.Exit(EXIT_FAILURE)


def _show_one_of_several(request: Request, cluster: ProjectCluster, *, is_first: bool) -> bool:
    """Return whether the cluster is healthy."""
    labels = {"service": cluster.service.name, "directory": cluster.directory}
    if not request.as_json:
        if not is_first:
            say("")
        say(f"{cluster.service.app} (--dir {quote(cluster.directory)})")
    selected = replace(request, directory=cluster.directory, typed=request.typed | {"directory"})
    try:
        show_report(selected, print_status, checks_progress=True, **labels)
    except typer.Exit:
        return False
    except (NegativeAnswer, ReplogError) as error:
        print_result(request.as_json, {**labels, "failed": str(error)}, str(error))
        return False
    return True


@app.command()
def transfer_leader(
    node: Annotated[
        str,
        typer.Argument(metavar="NODE", help="The new leader. Default: the caught-up voter of the highest priority."),
    ] = "",
    request: Request = Request(),
) -> None:
    """Transfer leadership to another voter."""
    target = checked_name(node) if node else None
    do_at_leader(request, lambda admin: admin.transfer_leadership(target))


@app.command()
def scrub(request: Request = Request(timeout=600.0)) -> None:
    """Verify the files of each endpoint now, and repair corruption from the other members.

    Exits with 1 if a node does not respond, or has corruption that is not repaired yet.
    """
    _do_at_each(request, AdminClient.scrub)


@snapshot.command()
def take(request: Request = Request(timeout=300.0)) -> None:
    """Take a snapshot on each endpoint. Exits with 1 if any of them fails."""
    _do_at_each(request, AdminClient.take_snapshot)


def _do_at_each(request: Request, call: Callable[[AdminClient], Awaitable[str]]) -> None:
    results = ask(request, lambda calls: calls.at_each(call))
    for address, result in results.items():
        failed = isinstance(result, ReplogError)
        if request.as_json:
            emit_one(Form.JSON, {"address": address, "failed" if failed else "done": str(result)})
        else:
            say(f"{address}: {result}", stderr=failed)
    if any(isinstance(result, ReplogError) for result in results.values()):
        raise typer.Exit(EXIT_FAILURE)
