"""The workload of a plain state machine: commands, queries and log subscribers under faults."""

from __future__ import annotations

import asyncio
from collections import Counter
from random import Random
from typing import Final

from replog.testing.shell.cluster import VirtualCluster
from replog.testing.shell.running import virtual_loop
from tests.simulation.end_to_end import readers
from tests.simulation.end_to_end.callers import TIMEOUTS, Callers
from tests.simulation.end_to_end.faults import ClusterFaults, end, eventually, random_cluster
from tests.simulation.end_to_end.ledger import CallRecorder, FaultyMachine, InjectedError
from tests.simulation.end_to_end.readers import Reader

_CALM_SECONDS: Final = 3.0
"""After this long, every dead connection that is in use has been detected."""
_FAIR_CALLS: Final = 3


def run_commands(seed: int, seconds: float = 4.0) -> Counter[str]:
    ledger = CallRecorder()
    return ledger.run(_run(Random(f"storm {seed}"), ledger, seconds), seed)


async def _run(random: Random, ledger: CallRecorder, seconds: float) -> None:
    loop = virtual_loop()
    failure_share = random.choice((0.0, 0.0, 0.3))

    def should_fail() -> bool:
        return random.random() < failure_share

    def observe(_: object) -> None:
        if should_fail():
            raise InjectedError("nothing seen today")

    cluster = random_cluster(lambda: FaultyMachine(ledger, should_fail), random, observers=[observe])
    clients = [f"c{number}" for number in range(random.randint(1, 4))]
    callers = Callers(cluster, ledger, random)
    callers.cancels = random.choice((0.0, 0.1, 0.5))
    faults = ClusterFaults(cluster, clients, ledger, random)
    ledger.slow_share = Random(f"slow {loop.seed}").choice((0.0, 0.0, 0.01, 0.05))
    await cluster.start()
    calling = [asyncio.create_task(callers.over_the_network(name), name=name) for name in clients]
    calling += [asyncio.create_task(callers.in_a_node(name), name=f"in {name}") for name in cluster.names[:2]]
    reader = Reader("a reader through clients", ledger)
    following = asyncio.create_task(readers.through_a_client(cluster, reader))
    async with faults.active():
        await asyncio.sleep(seconds)
        ledger.slow_share = 0.0
        await faults.heal()
        await _check_calls_succeed(cluster, callers, ledger)
        await end(*calling)
        for client in callers.clients.values():
            await client.close()
        nodes = cluster.nodes.values()
        await eventually(lambda: len({node.state_machine.digest for node in nodes}) == 1, lambda: "the states differ")
        for name, node in cluster.nodes.items():
            await readers.on_a_node(name, node, ledger)
        await asyncio.sleep(_CALM_SECONDS)
        await end(following)
        reader.verify()
    ledger.verify()


async def _check_calls_succeed(cluster: VirtualCluster, callers: Callers, ledger: CallRecorder) -> None:
    # The only node is left alone until a call has waited for it in vain.
    await asyncio.sleep(_CALM_SECONDS if len(cluster.names) > 1 else _CALM_SECONDS + max(TIMEOUTS))
    for name, client in callers.clients.items():
        # Idle connections that have died are noticed when one of them is used, which costs a call.
        calls_lost_max = 1
        for _ in range(calls_lost_max + _FAIR_CALLS):
            asked = await callers.one(client, cluster.machine(name), f"{name} after", timeout=3.0)
            if asked.outcome == "unknown" and calls_lost_max:
                calls_lost_max -= 1
            elif asked.outcome != "ok" and "InjectedError" not in str(asked.result):
                ledger.broken.append(f"after the faults {asked.step} of {name} was {asked.outcome}: {asked.result}")
