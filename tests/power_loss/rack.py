"""Three real nodes, each with a disk and a power switch of its own."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from random import Random

from cluster.chaos.parent_death import dies_with_parent
from replog.client.admin import AdminClient
from replog.errors import ReplogError
from replog.server.local import LocalCluster
from tests import ROOT
from tests.fault.conftest import FAST
from tests.power_loss.disk import Disk, Page, Survivors
from tests.power_loss.namespace import private_mount_namespace
from tests.power_loss.shim import Shim

PATIENCE_SECONDS = 120
"""No wait takes nearly as long, even on a busy machine."""
_SYNC_SECONDS = 0.008
_POLL_SECONDS = 0.02


class Rack:
    def __init__(self, cluster: LocalCluster, disks: dict[str, Disk], shims: dict[str, Shim], random: Random) -> None:
        self.cluster, self.shims = cluster, shims
        self.names = list(cluster.nodes)
        self.vanished: list[Page] = []
        """The unsynced pages that all cuts so far have destroyed."""
        self._disks, self._random = disks, random
        self._powered: set[str] = set()
        """The nodes whose processes must be running."""
        self.delay_syncs(_SYNC_SECONDS)

    # -- power ------------------------------------------------------------------------------------

    def start(self, *names: str) -> None:
        """Start those of the nodes that are down, without waiting for them."""
        for name in names:
            if name not in self._powered:
                self.cluster.start(name)
                self._powered.add(name)

    def freeze(self, *names: str) -> None:
        """Stop the nodes at once. It fixes the moment of a cut, which itself takes longer."""
        for name in self._powered.intersection(names):
            self.cluster.pause(name)

    async def cut_power(self, names: list[str], survivors: Survivors) -> None:
        self.freeze(*names)
        self.cluster.kill(*self._powered.intersection(names))
        self._powered -= {*names}
        self.delay_syncs(_SYNC_SECONDS)
        for shim in self.shims.values():
            shim.disarm()
        for name in names:
            pages = await asyncio.to_thread(self._disks[name].lose_power, survivors, Random(self._random.random()))
            self.vanished += pages
            files = sorted({str(page.file) for page in pages})
            print(f"{name} keeps {survivors.name}, and loses {len(pages)} pages of {files}")

    def delay_syncs(self, seconds: float) -> None:
        for shim in self.shims.values():
            shim.delay_syncs(seconds)

    def arm(self, trigger: str, pattern: str, point: int, victims: list[str]) -> None:
        """Have the node `trigger` freeze the victims at one of its disk calls (`Shim.arm`)."""
        pids = [self.cluster.process(name).pid for name in self._powered.intersection(victims)]
        self.shims[trigger].arm(pattern, point, pids)

    # -- waiting ----------------------------------------------------------------------------------

    async def until(self, condition: Callable[[], object], what: str) -> None:
        """Wait for the condition. No node may exit by itself meanwhile."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not condition():
            for name in self._powered:
                assert self.cluster.is_running(name), f"{name} has exited: {self.cluster.last_log_line(name)}"
            assert time.monotonic() < deadline, f"timed out waiting until {what}"
            await asyncio.sleep(_POLL_SECONDS)

    async def until_frozen(self) -> None:
        """Wait until an armed node has reached its point."""
        await self.until(lambda: any(shim.frozen_at for shim in self.shims.values()), "a node reaches its point")
        print(*(f"frozen {shim.frozen_at}" for shim in self.shims.values() if shim.frozen_at), sep="\n")

    async def leader(self) -> str:
        await self.cluster.wait_serving(*self._powered)
        return await self.cluster.wait_leader(PATIENCE_SECONDS, among=self._powered)

    async def until_caught_up(self) -> None:
        """Wait until each node is a voter and has applied what was committed before this call."""
        deadline, goal = time.monotonic() + PATIENCE_SECONDS, None
        await self.leader()
        while True:
            statuses = [*(await self.cluster.statuses()).values()]
            if all(statuses):
                assert [status["node_id"] for status in statuses if status["divergences"]] == []
                goal = goal or max(status["committed_index"] for status in statuses)
                if all(each["applied_index"] >= goal and len(each["membership"]["voters"]) == 3 for each in statuses):
                    return
            assert time.monotonic() < deadline, f"not all nodes have caught up: {statuses}"
            await asyncio.sleep(5 * _POLL_SECONDS)

    async def make_leader(self, name: str) -> None:
        """A transfer is refused or abandoned while the node is still catching up."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while (leader := await self.leader()) != name:
            assert time.monotonic() < deadline, f"{name} cannot become the leader"
            with suppress(ReplogError):
                async with AdminClient(self.cluster.node(leader).address, tls="") as admin:
                    await admin.transfer_leadership(name)
            await asyncio.sleep(_POLL_SECONDS)


@asynccontextmanager
async def running_rack(
    directory: Path, shim_library: Path, node: dict[str, object], process: dict[str, object], random: Random
) -> AsyncIterator[Rack]:
    """Found a cluster with these settings of the sections `node` and `process`."""
    cluster = LocalCluster.create(str(directory), cluster=FAST, node=node, process={"log_level": "info", **process})
    async with AsyncExitStack() as stack:
        namespace = stack.enter_context(private_mount_namespace())
        disks, shims = {}, {}
        for name, local in cluster.nodes.items():
            disks[name] = stack.enter_context(Disk(namespace, Path(local.data_dir)))
            shims[name] = Shim(shim_library, Path(local.directory, "shim-control"))
            in_checkout = "env", f"--chdir={ROOT}", *shims[name].environment
            cluster.command_prefixes[name] = (*dies_with_parent(), *namespace.command_prefix, *in_checkout)
        stack.callback(_print_warnings, cluster)
        stack.enter_context(cluster)
        stack.push_async_callback(cluster.disconnect)
        rack = Rack(cluster, disks, shims, random)
        rack.start(*rack.names)
        # An initial member gets its vote only once it has been up together with the others.
        await rack.until_caught_up()
        yield rack


def _print_warnings(cluster: LocalCluster) -> None:
    for local in cluster.nodes.values():
        lines = Path(local.log_path).read_text().splitlines()
        print(
            f"The last warnings in {local.log_path}:", *[line for line in lines if " INFO " not in line][-8:], sep="\n"
        )
