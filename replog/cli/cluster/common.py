"""Helpers shared by the admin commands for a running cluster."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import typer

from replog.cli.cluster.calls import ClusterCalls
from replog.cli.exit_codes import EXIT_DAMAGE
from replog.cli.options import Where
from replog.cli.output import Form, console, emit_one, say
from replog.client.admin import AdminClient
from replog.client.cluster_report import ClusterReport, newest, report_of
from replog.config import check_name
from replog.validation import parsing

_T = TypeVar("_T")
_PROGRESS_SECONDS: Final = 1.0


def ask(where: Where, timeout: float, request: Callable[[ClusterCalls], Awaitable[_T]]) -> _T:
    """Connect to the cluster, run `request` and return its result."""

    async def run() -> _T:
        async with ClusterCalls(where.addresses, timeout, tls=where.tls) as calls:
            return await request(calls)

    return asyncio.run(run())


def do_at_leader(
    where: Where,
    timeout: float,
    as_json: bool,
    call: Callable[[AdminClient], Awaitable[str]],
    *,
    watch: str = "",
    repeatable: bool = False,
) -> None:
    """Run `call` on the leader and print the result.

    `watch` names a node whose catch-up progress is shown meanwhile. For `repeatable`, see
    `ClusterCalls.at_leader`.
    """

    async def done(calls: ClusterCalls) -> str:
        progress = asyncio.create_task(_print_progress(calls, watch)) if watch and sys.stderr.isatty() else None
        try:
            return await calls.at_leader(call, repeatable=repeatable)
        finally:
            if progress is not None:
                progress.cancel()

    message = ask(where, timeout, done)
    if as_json:
        emit_one(Form.JSON, {"done": message})
    else:
        say(message)


def show_report(where: Where, timeout: float, as_json: bool, show: Callable[..., None]) -> None:
    """Query every node's status and print it with `show`. Exits with 1 if there is no leader."""

    async def statuses(calls: ClusterCalls) -> ClusterReport:
        return report_of(await calls.statuses())

    report = ask(where, timeout, statuses)
    if as_json:
        emit_one(Form.JSON, report.as_json())
    else:
        show(console(), report)
    if report.leader is None:
        raise typer.Exit(EXIT_DAMAGE)


def checked_name(name: str) -> str:
    """Trim and validate a node ID. Raises `ConfigError`."""
    name = parsing.trim(name)
    check_name("NODE", name)
    return name


async def _print_progress(calls: ClusterCalls, node: str) -> None:
    """Print each second how much of the log `node` has."""
    while True:
        await asyncio.sleep(_PROGRESS_SECONDS)
        best = newest((await calls.statuses()).values())
        peers = best["peers"] if best is not None else ()
        for peer in peers:
            if best is not None and peer["node"] == node:
                say(f"  {node} has {peer['match_index']:,} of {best['last_index']:,} entries", stderr=True)
