"""Admin calls to a cluster: status from every node, and requests routed to the leader.

The endpoints may be a subset of the nodes; the rest are discovered from the responses.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from typing import Final, Self, TypeVar

import typer

from replog.cli.exit_codes import EXIT_FAILURE
from replog.cli.options import Request
from replog.cli.output import Form, console, emit_one, print_result, say
from replog.client.admin import AdminClient, Unreachable
from replog.client.cluster_report import Status, is_stuck, members, newest, report_of, restore_advice
from replog.config import check_name
from replog.errors import NodeStopped, NotLeader, OutcomeUnknown, PeerRefused, ReplogError, Unavailable
from replog.net.dial import machines_of
from replog.security.discovery import Tls, dir_option
from replog.validation import parsing

_T = TypeVar("_T")
STATUS_SECONDS_MAX: Final = 2.0
"""A node that does not respond within this time is reported as unreachable."""
_CONNECT_SECONDS_MAX: Final = 10.0
_POLL_SECONDS: Final = 0.1
_PROGRESS_SECONDS: Final = 1.0


class ClusterCalls:
    """Connections to the nodes of one cluster. Use it as ``async with``.

    All calls together may take `timeout` seconds.
    """

    def __init__(self, endpoints: Sequence[str], timeout: float, *, tls: Tls = None) -> None:
        """`tls`: as for `AdminClient`."""
        self.is_patient = False
        """If no node responds promptly, `statuses` waits for all of the remaining time."""
        self._endpoints = list(endpoints)
        self._tls = tls
        self._deadline = asyncio.get_running_loop().time() + timeout
        self._clients: dict[str, AdminClient] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for client in self._clients.values():
            await client.close()

    def _client(self, address: str, timeout: float) -> AdminClient:
        client = self._clients.get(address)
        if client is None:
            client = self._clients[address] = AdminClient(address, tls=self._tls)
        client.timeout = timeout
        return client

    def _remaining(self) -> float:
        return self._deadline - asyncio.get_running_loop().time()

    async def _addresses(self) -> list[str]:
        """The endpoints, with each name of several machines replaced by their current addresses."""
        return [address for each in await asyncio.gather(*map(machines_of, self._endpoints)) for address in each]

    # -- every node -------------------------------------------------------------------------------

    async def statuses(self) -> dict[str, Status | str]:
        """Each node's status, or an error message, by address.

        The addresses of the other members may be reachable only inside the cluster, so one node
        gathers their statuses. Those that it does not deliver are queried directly.
        """
        found: dict[str, Status | str] = {}
        pending, has_gathered = await self._addresses(), False
        while pending:
            responses = await asyncio.gather(*(self._status(each, self._status_seconds()) for each in pending))
            if self.is_patient and not found and newest(responses) is None and (seconds := self._remaining()) > 0:
                responses = await asyncio.gather(*(self._status(each, seconds) for each in pending))
            found.update(zip(pending, responses, strict=True))
            if not has_gathered and (missing := _missing(found)):
                best, has_gathered = newest(found.values()), True
                others = await self._others(next(address for address, each in found.items() if each is best))
                found |= {address: others[address] for address in missing if address in others}
            pending = _missing(found)
        return found

    async def _others(self, address: str) -> dict[str, Status]:
        try:
            return await self._client(address, self._status_seconds())._replog_other_statuses()
        except ReplogError:
            return {}

    def _status_seconds(self) -> float:
        return max(0.05, min(STATUS_SECONDS_MAX, self._remaining()))

    async def _status(self, address: str, seconds: float) -> Status | str:
        try:
            return await self._client(address, seconds).status()
        except ReplogError as error:
            return str(error)

    # -- the leader -------------------------------------------------------------------------------

    async def at_leader(self, call: Callable[[AdminClient], Awaitable[_T]], *, repeatable: bool = False) -> _T:
        """Run `call` on the leader and return its result.

        Any node forwards it, or names the leader if it cannot.

        If `repeatable`, the call is retried when its outcome is unknown. Raises the leader's error,
        or `Unavailable` if no leader responds before the deadline.
        """
        addresses = await self._addresses()
        untried = list(addresses)
        refused: set[str] = set()
        why = "no node was contacted"
        connect_seconds = STATUS_SECONDS_MAX  # it doubles in each round, for a busy node or a slow link
        while (seconds := self._remaining()) > 0:
            address = untried.pop(0)
            try:
                # Behind a load balancer, only a new connection can reach another node.
                async with AdminClient(address, timeout=seconds, tls=self._tls, forward=True) as admin:
                    admin._replog_limit_connecting(connect_seconds)
                    return await call(admin)
            except NotLeader as elsewhere:
                why = f"{address} is {elsewhere}"
                if elsewhere.address and elsewhere.address != address:
                    untried.insert(0, elsewhere.address)
            except PeerRefused as error:  # perhaps only this node has a bad certificate
                refused.add(address)
                if refused.issuperset(addresses):
                    raise
                why = str(error)
            except (Unreachable, NodeStopped) as error:  # another node may lead
                why = str(error)
            except OutcomeUnknown as error:
                if not repeatable:
                    raise
                why = str(error)
            if not untried:
                addresses = await self._addresses()
                untried, connect_seconds = list(addresses), min(2 * connect_seconds, _CONNECT_SECONDS_MAX)
                await asyncio.sleep(max(0.0, min(_POLL_SECONDS, self._remaining())))
        raise Unavailable(f"timed out waiting for a leader: {why}")

    # -- one node ---------------------------------------------------------------------------------

    async def at_each(self, call: Callable[[AdminClient], Awaitable[_T]]) -> dict[str, _T | ReplogError]:
        """Run `call` on every endpoint, and return each result or error by address."""

        async def attempt(address: str) -> _T | ReplogError:
            try:
                return await call(self._client(address, max(0.05, self._remaining())))
            except ReplogError as error:
                return error

        responses = await asyncio.gather(*(attempt(address) for address in self._endpoints))
        return dict(zip(self._endpoints, responses, strict=True))


def _missing(found: Mapping[str, Status | str]) -> list[str]:
    """The addresses of the members that have not responded and have not been asked there."""
    known = {status["node_id"] for status in found.values() if isinstance(status, dict)}
    unknown = (address for node, address in members(found.values()) if node not in known)
    return [address for address in unknown if address and address not in found]


def ask(request: Request, call: Callable[[ClusterCalls], Awaitable[_T]], *, app: str = "") -> _T:
    """Connect to the cluster, run `call` and return its result. `app` is as for `Request.find`."""
    where = request.find(app)

    async def run() -> _T:
        async with ClusterCalls(where.addresses, request.timeout, tls=where.tls) as calls:
            return await call(calls)

    return asyncio.run(run())


def do_at_leader(
    request: Request, call: Callable[[AdminClient], Awaitable[str]], *, watch: str = "", repeatable: bool = False
) -> None:
    """Run `call` on the leader and print the result.

    `watch` names a node whose catch-up progress is shown meanwhile. For `repeatable`, see
    `ClusterCalls.at_leader`.
    """

    async def done(calls: ClusterCalls) -> str:
        progress = asyncio.create_task(_print_progress(calls, watch)) if watch else None
        try:
            return await calls.at_leader(call, repeatable=repeatable)
        finally:
            if progress is not None:
                progress.cancel()

    message = ask(request, done)
    print_result(request.as_json, {"done": message}, message)


def show_report(request: Request, show: Callable[..., None], *, checks_progress: bool = False, **labels: str) -> None:
    """Query every node's status and print it with `show`, or as JSON that has `labels` too.

    Exits with 1 if there is no leader or, with `checks_progress`, if a node is stuck.
    """

    async def gather(calls: ClusterCalls) -> dict[str, Status | str]:
        calls.is_patient = True
        return await calls.statuses()

    statuses = ask(request, gather)
    report = report_of(statuses)
    for advice in ("`replog cert renew`", "`replog cert rotate`"):
        complete = f"{advice[:-1]}{dir_option(request.directory)}`"
        report = replace(report, notes=tuple(note.replace(advice, complete) for note in report.notes))
    if request.as_json:
        emit_one(Form.JSON, {**labels, **report.as_json()})
    else:
        show(console(), report)
    if report.leader is None or (checks_progress and is_stuck(statuses.values(), report.leader)):
        raise typer.Exit(EXIT_FAILURE)


def checked_name(name: str) -> str:
    """Trim and validate a node ID. Raises `ConfigError`."""
    name = parsing.trim(name)
    check_name("NODE", name)
    return name


async def _print_progress(calls: ClusterCalls, node: str) -> None:
    """Print why the leader cannot reach `node`, and on a terminal how much of the log it has."""
    reasons: set[str] = set()
    while True:
        await asyncio.sleep(_PROGRESS_SECONDS)
        best = newest((await calls.statuses()).values())
        if best is None:
            continue
        if reason := restore_advice(best, node) or best["peer_errors"].get(node):
            if reason not in reasons:
                reasons.add(reason)
                say(f"waiting for {node}: {reason}", stderr=True)
        elif sys.stderr.isatty():
            for peer in best["peers"]:
                if peer["node"] == node:
                    say(f"  {node} has {peer['match_index']:,} of {best['last_index']:,} entries", stderr=True)
