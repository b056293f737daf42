"""The deprecated commands of ``python -m cluster``, which are commands of `replog` now."""

from __future__ import annotations

import functools
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import typer

from replog.cli import kv, up
from replog.cli.cluster import calls
from replog.cli.cluster.calls import ClusterCalls
from replog.cli.cluster.tables import print_status
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.groups import with_option_groups
from replog.cli.kv import ask, key_of
from replog.cli.options import Request
from replog.cli.output import say
from replog.kv.commands import Delete, Deleted
from replog.security.discovery import CLUSTER_FILE
from replog.server.cluster_lock import lock_cluster
from replog.server.local import LocalCluster
from replog.system.ownership import keeping_owner

_HTTP_PORT_OFFSET: Final = 1000


def notify(old: str, new: str) -> None:
    say(f"warning: {old} is deprecated: use {new}", stderr=True)


def register(app: typer.Typer) -> None:
    for name, successor, function in (
        ("up", "replog up", _up),
        ("put", "replog kv put", kv.put),
        ("get", "replog kv get", kv.get),
        ("delete", "replog kv delete", _delete),
        ("cas", "replog kv cas", kv.cas),
        ("scan", "replog kv scan", kv.scan),
        ("status", "replog status", _status),
    ):
        app.command(name, short_help=f"Deprecated: use `{successor}`.")(_notifying(name, successor, function))


def _notifying(name: str, successor: str, function: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(function)
    def command(**options: Any) -> None:
        notify(f"`python -m cluster {name}`", f"`{successor}`")
        function(**options)

    return command


@functools.wraps(up.up)
def _up(**options: Any) -> None:
    directory, count, port = options["directory"], options["nodes"], options["port"]
    if port and not Path(directory, CLUSTER_FILE).exists():
        # Scripts that chose the ports expect /readyz and /metrics at a fixed distance from them.
        with keeping_owner(directory), lock_cluster(directory):
            cluster = LocalCluster.create(directory, count, port=port, secure=not options["insecure"])
            members = {"initial_members": dict(zip(cluster.nodes, cluster.addresses, strict=True))}
            for http_port, local in enumerate(cluster.nodes.values(), port + _HTTP_PORT_OFFSET):
                cluster.configure(local, members, {"http_address": f"127.0.0.1:{http_port}"}, {})
    up.up(**options)


@with_option_groups
def _delete(key: kv.Key, request: Request = Request()) -> None:
    """Remove KEY; prints the revision that was removed. Exit code 1 when there was none."""
    command = Delete(key_of(key), previous=True)
    answer = ask(request, lambda store: store.execute(command, timeout=request.timeout))
    assert isinstance(answer.result, Deleted)
    revision = next((item.revision for item in answer.result.previous), None)
    if request.as_json:
        say(json.dumps({"removed_revision": revision}))
    elif revision is not None:
        say(f"removed revision {revision}")
    if revision is None:
        raise NegativeAnswer(f"{key}: no such key")


@with_option_groups
def _status(request: Request = Request(timeout=5.0)) -> None:
    """Show each node's role and replication progress. Exit code 1 when there is no leader."""
    if not request.as_json:
        calls.show_report(request, print_status)
        return
    statuses = calls.ask(request, ClusterCalls.statuses)
    rows = [
        {"address": address, **(status if isinstance(status, dict) else {"unreachable": True})}
        for address, status in statuses.items()
    ]
    say(json.dumps(rows))
    if not any(row.get("role") == "leader" for row in rows):
        raise NegativeAnswer("the cluster has no leader")
