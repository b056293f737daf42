"""A deterministic asyncio event loop with virtual time, hosts and TCP, for testing whole clusters.

`run` runs a coroutine on a `VirtualLoop`. Inside it, `network()` gives access to the hosts, their
links and their faults::

    async def main() -> None:
        net = network()
        with net.host("n1"):
            server = await asyncio.start_server(echo, "0.0.0.0", 7000)
        with net.host("n2"):
            reader, writer = await asyncio.open_connection("n1", 7000)
        net.link("n2", "n1").change(cut=True)

    run(main(), seed=7)
"""

from replog.testing.shell.cluster import VirtualCluster
from replog.testing.shell.hosts import Host
from replog.testing.shell.loop import Deadlock, Livelock, TimeOver, VirtualLoop
from replog.testing.shell.network import Connection, VirtualNetwork
from replog.testing.shell.pipe import Link
from replog.testing.shell.running import LeftBehind, network, run

__all__ = [
    "Connection",
    "Deadlock",
    "Host",
    "LeftBehind",
    "Link",
    "Livelock",
    "TimeOver",
    "VirtualCluster",
    "VirtualLoop",
    "VirtualNetwork",
    "network",
    "run",
]
