"""One storm: callers and faults at the same time, then fair weather, then the verdict."""

from __future__ import annotations

import asyncio
from collections import Counter
from random import Random
from typing import Final

from replog.config import TEST_MIN
from replog.testing.shell import VirtualLoop, run
from replog.testing.shell.cluster import VirtualCluster
from replog.testing.shell.running import virtual_loop
from tests.simulation.shell_storm import readers
from tests.simulation.shell_storm.callers import TIMEOUTS, Callers
from tests.simulation.shell_storm.ledger import Broken, Ledger, Mischief, StormMachine
from tests.simulation.shell_storm.readers import Reader
from tests.simulation.shell_storm.weather import Weather, end

HEALING_SECONDS_MAX: Final = 30.0
_CALM_SECONDS: Final = 3.0
"""After so long, nobody believes in a connection any more that is dead."""
_FAIR_CALLS: Final = 3
_FAREWELL_SECONDS_MAX: Final = 6.0
"""For the last words on connections whose other end does not read."""
_SECONDS_MAX: Final = 600.0


def storm(seed: int, seconds: float = 4.0) -> Counter[str]:
    """Run the storm of `seed`; returns what it met. Raises `Broken` and its kin."""
    ledger = Ledger()
    loop = VirtualLoop(seed)
    with ledger:
        run(_storm(Random(f"storm {seed}"), ledger, seconds), loop=loop, seconds_max=_SECONDS_MAX)
    ledger.judge()
    ledger.met["callbacks"] = loop.callbacks
    return ledger.met


async def _storm(random: Random, ledger: Ledger, seconds: float) -> None:
    loop = virtual_loop()
    mischief = random.choice((0.0, 0.0, 0.3))

    def is_naughty() -> bool:
        return random.random() < mischief

    def observe(_: object) -> None:
        if is_naughty():
            raise Mischief("nothing seen today")

    cluster = VirtualCluster(
        lambda: StormMachine(ledger, is_naughty),
        observers=[observe],
        count=random.choice((1, 3, 3, 3, 5)),
        cluster_options={"state_digest_entries": random.choice((0, 16))},
        node_options={
            "sync_mode": random.choice(("inline", "thread", "adaptive")),
            "thrifty_after_requests": Random(f"quickest {virtual_loop().seed}").choice((0, 1, 2, 6)),
            **(TEST_MIN if random.random() < 0.3 else {}),
        },
    )
    clients = [f"c{number}" for number in range(random.randint(1, 4))]
    callers = Callers(cluster, ledger, random)
    callers.cancels = random.choice((0.0, 0.1, 0.5))
    weather = Weather(cluster, [*cluster.names, *clients], ledger, random)
    ledger.slow_share = Random(f"slow {loop.seed}").choice((0.0, 0.0, 0.01, 0.05))
    await cluster.start()
    calling = [asyncio.create_task(callers.over_the_network(name), name=name) for name in clients]
    calling += [asyncio.create_task(callers.in_a_node(name), name=f"in {name}") for name in cluster.names[:2]]
    reader = Reader("a reader through clients", ledger)
    following = asyncio.create_task(readers.through_a_client(cluster, reader))
    striking = asyncio.create_task(weather.strike())
    await asyncio.wait([striking], timeout=seconds)
    if striking.done():
        striking.result()
    await end(striking)
    weather.end()
    ledger.slow_share = 0.0

    keeping = asyncio.create_task(weather.keep_nodes_running())
    await _heals(cluster, callers, ledger)
    await end(*calling)
    await end(keeping)
    for client in callers.clients.values():
        await client.close()
    until = loop.time() + HEALING_SECONDS_MAX
    while len({node.state_machine.digest for node in cluster.nodes.values()}) > 1:  # type: ignore[attr-defined]
        if loop.time() > until:
            raise Broken("the states differ after the storm")
        await asyncio.sleep(0.1)
    for name, node in cluster.nodes.items():
        await readers.on_a_node(name, node, ledger)
    await asyncio.sleep(_CALM_SECONDS)
    await end(following)
    reader.judge()
    await cluster.stop()
    await asyncio.sleep(_FAREWELL_SECONDS_MAX)


async def _heals(cluster: VirtualCluster, callers: Callers, ledger: Ledger) -> None:
    """There is one leader soon, and every client's calls succeed, also those of before."""
    loop = virtual_loop()
    until = loop.time() + HEALING_SECONDS_MAX
    while len(cluster.leaders()) != 1 or len(cluster.nodes) < len(cluster.names):
        if loop.time() > until:
            raise Broken(f"{HEALING_SECONDS_MAX} s after the storm, of {[*cluster.nodes]} lead {cluster.leaders()}")
        await asyncio.sleep(0.1)
    # The only node is left alone until a call has waited for it in vain.
    await asyncio.sleep(_CALM_SECONDS if len(cluster.names) > 1 else _CALM_SECONDS + max(TIMEOUTS))
    for name, client in callers.clients.items():
        # Idle connections that have died are noticed when one of them is used, which costs a call.
        calls_lost_max = 1
        for _ in range(calls_lost_max + _FAIR_CALLS):
            asked = await callers.one(client, cluster.machine(name), f"{name} after", timeout=3.0)
            if asked.outcome == "unknown" and calls_lost_max:
                calls_lost_max -= 1
            elif asked.outcome != "ok" and "Mischief" not in str(asked.result):
                ledger.broken.append(f"after the storm {asked.step} of {name} was {asked.outcome}: {asked.result}")
