"""Callers that use the cluster under faults: over the network, or in a node's own process."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any, Final

from replog.client import ReplogClient
from replog.errors import CommandFailed, DiskFull, NodeStopped, OutcomeUnknown, QueryFailed, TryElsewhere, TryLater
from replog.statemachine import CommandError
from replog.testing.shell.cluster import VirtualCluster
from replog.testing.shell.hosts import Host
from replog.testing.simulator.workload import Step
from tests.simulation.end_to_end.ledger import Asked, CallRecorder, InjectedError, retrieve_error

TIMEOUTS: Final = (0.05, 0.5, 1.0, 3.0, 8.0)
LATE_SECONDS_MAX: Final = 0.05
"""A call may end so much later than it was told to."""
_NOTHING_APPENDED: Final = (DiskFull, TryElsewhere, TryLater, NodeStopped)


class Callers:
    """Generates operations, and tells the ledger how each of them ended."""

    def __init__(self, cluster: VirtualCluster, ledger: CallRecorder, random: Random) -> None:
        self._cluster, self._ledger, self._random = cluster, ledger, random
        self._numbers = 0
        self.cancels = 0.0
        """The share of calls that are cancelled."""
        self.clients: dict[str, ReplogClient] = {}

    async def over_the_network(self, name: str) -> None:
        """One call after another, for ever, with one client on the machine `name`."""
        addresses = list(self._cluster.addresses.values())
        known = self._random.sample(addresses, self._random.choice((1, len(addresses))))
        client = self.clients[name] = self._cluster.client(known, cluster_id=self._random.choice(("", "replog")))
        machine = self._cluster.machine(name)
        while True:
            await self.one(client, machine, name)
            await asyncio.sleep(self._random.expovariate(10))

    async def in_a_node(self, name: str) -> None:
        """As an application that embeds the node `name`."""
        while True:
            node = self._cluster.nodes.get(name)
            if node is not None:
                await self.one(node, self._cluster.machine(name), f"in {name}")
            await asyncio.sleep(self._random.expovariate(10))

    async def one(self, through: Any, machine: Host, caller: str, timeout: float | None = None) -> Asked:
        """One operation; see that it ends in time, and how."""
        ledger, random = self._ledger, self._random
        self._numbers += 1
        step = ledger.workload.generate(random, self._numbers)
        asked = ledger.ask(caller, step, self._numbers)
        seconds = timeout if timeout is not None else random.choice(TIMEOUTS)
        with machine:
            call = asyncio.create_task(_call(through, step, seconds, random.random()), name=f"{caller} {asked.number}")
        try:
            if timeout is None and random.random() < self.cancels:
                ledger.met["callers cancelled"] += 1
                await asyncio.wait([call], timeout=random.random() ** 3 * seconds)
                call.cancel()
                await self._ends(call, machine, LATE_SECONDS_MAX)
            else:
                await self._ends(call, machine, seconds + LATE_SECONDS_MAX)
        finally:
            call.cancel()  # unless it has ended
            call.add_done_callback(retrieve_error)
        if call.done():
            self._settle(asked, call)
        return asked

    async def _ends(self, call: asyncio.Task[Any], machine: Host, seconds: float) -> None:
        began = asyncio.get_running_loop().time()
        await asyncio.wait([call], timeout=seconds)
        stood_still = machine.crashed or machine.paused or self._ledger.paused_until.get(machine.name, 0.0) >= began
        if not call.done() and not stood_still:
            self._ledger.broken.append(f"{call.get_name()} had not ended after {seconds:g} s")

    def _settle(self, asked: Asked, call: asyncio.Task[Any]) -> None:
        ledger = self._ledger
        if call.cancelled():
            return
        error = call.exception()
        if error is None:
            ledger.answered(asked, call.result())
        elif isinstance(error, CommandFailed):
            ledger.answered(asked, CommandError(error.kind, error.detail))
        elif isinstance(error, InjectedError) or (isinstance(error, QueryFailed) and error.kind == "InjectedError"):
            asked.outcome, asked.result = "refused", repr(error)
            ledger.met["queries that raised"] += 1
        elif isinstance(error, _NOTHING_APPENDED):
            asked.outcome, asked.result = "refused", repr(error)
            ledger.met["refused"] += 1
        elif isinstance(error, OutcomeUnknown) and asked.step.payload is not None:
            ledger.met["unknown"] += 1
        else:
            ledger.broken.append(f"{call.get_name()} {asked.step} raised {error!r}")


async def _call(through: Any, step: Step, seconds: float, way: float) -> bytes | CommandError:
    """`through`: a client or a node; they have the same methods."""
    if step.payload is None:
        answer: bytes = await through.query(step.query, timeout=seconds)
        return answer
    if way < 0.2:
        results: list[bytes | CommandError] = await through.propose_many([step.payload], timeout=seconds)
        return results[0]
    result: bytes = await through.propose(step.payload, timeout=seconds)
    return result
