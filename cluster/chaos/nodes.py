"""The node processes of a chaos run.

An unexpected exit is a failure, unless a disk fault explains it. The node is restarted so that the
run can continue.

State is kept per process (its `Popen`), not per node, so a late SIGCONT or restart never affects
the node's next process.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from cluster.chaos import disk, node_process
from cluster.chaos.network import Network
from cluster.chaos.parent_death import dies_with_parent
from replog.client.admin import AdminClient
from replog.errors import ReplogError, UnknownNode
from replog.server.local import LocalCluster, LocalNode, NodeNotStarted, free_ports
from replog.types import NodeId

PORT: Final = 7000
_LOOK_SECONDS: Final = 0.1
_ASK_SECONDS: Final = 0.2
_ANSWER_SECONDS_MAX: Final = 1.0
_NODE_LIMITS: Final[Mapping[str, object]] = {
    "segment_bytes_max": 16 * 1024,
    "snapshot_entries": 1_000,
    "trailing_entries": 300,
    "promote_lag_entries": 200,
}
"""Small segments and frequent snapshots.

This gives a rollover every second, which is when a node notices a full disk, and makes lagging
nodes need a snapshot.
"""
_CLUSTER_LIMITS: Final[Mapping[str, object]] = {
    "tick_ms": 20,
    "heartbeat_ticks": 5,
    "election_timeout_ticks_min": 40,
    "election_timeout_ticks_max": 80,
    "state_digest_entries": 256,
}
"""Elections within 0.8 to 1.6 s: many in a run, but none because the machine is busy.

States are compared about every second.
"""


@dataclass(slots=True)
class Observation:
    """A node's last reported status."""

    at: float
    """`time.monotonic`."""
    status: dict[str, Any]


class ChaosNodes:
    """The members of the cluster, on the loopback or each in a namespace of `network`."""

    def __init__(
        self,
        directory: str,
        count: int,
        network: Network | None,
        say: Callable[[str], None],
        *,
        plant: str = "",
        storage: str = "memory",
    ) -> None:
        self.network = network
        self.say = say
        self._storage = storage
        self.failures: list[str] = []
        self.crashes = 0
        """Unexpected exits that no fault explains."""
        self.disk_ends: Counter[str] = Counter()
        """Exits that a disk fault explains, by the kind of fault."""
        self.leaders: dict[int, NodeId] = {}
        """Leader by term, as the nodes reported it."""
        self.term_max = 0
        self.spares = 0
        """Nodes that were added to the first ones."""
        self.starts = 0
        """How many processes were started."""
        self.wipes = 0
        """How many data directories were wiped."""
        self._directory = str(Path(directory).resolve())
        self.count = count
        self._sightings: dict[NodeId, Observation] = {}
        self._killed: set[subprocess.Popen[bytes]] = set()
        """Processes that were sent SIGKILL or SIGTERM."""
        self._sigkilled: set[subprocess.Popen[bytes]] = set()
        self._excused: dict[subprocess.Popen[bytes], str] = {}
        """Processes that were exposed to a disk fault, and its kind."""
        self._reported: set[subprocess.Popen[bytes]] = set()
        self._broken: dict[NodeId, str] = {}
        """Nodes whose disk is broken now, and how. Starting them is pointless."""
        self._watchers: dict[NodeId, asyncio.Task[None]] = {}
        locals_ = [self._local(f"n{number + 1}") for number in range(count)]
        self.cluster = LocalCluster(self._directory, "chaos", locals_)
        self.cluster.command = node_process.command(plant, switched_disk=True)
        members = {local.node_id: local.address for local in locals_}
        for local in locals_:
            self._configure(local, members)

    def _local(self, node_id: NodeId) -> LocalNode:
        inside = self.network
        address = f"{inside.add(node_id)}:{PORT}" if inside is not None else f"127.0.0.1:{free_ports(1)[0]}"
        directory = f"{self._directory}/{node_id}"
        Path(directory).mkdir(parents=True, exist_ok=True)
        return LocalNode(node_id=node_id, address=address, directory=directory)

    def _configure(self, local: LocalNode, members: Mapping[NodeId, str]) -> None:
        self.cluster.configure(
            local,
            {**_CLUSTER_LIMITS, "initial_members": members},
            _NODE_LIMITS,
            {"log_level": "info", "storage": self._storage},
        )
        inside = self.network.command_prefix(local.node_id) if self.network is not None else ()
        self.cluster.command_prefixes[local.node_id] = (*dies_with_parent(), *inside)

    # --- Starting and ending

    @property
    def ids(self) -> list[NodeId]:
        return list(self.cluster.nodes)

    @property
    def addresses(self) -> list[str]:
        return self.cluster.addresses

    async def start_all(self) -> None:
        """Start every node and its monitor, and wait for a leader.

        Raises `NodeNotStarted` and `OperatorError`.
        """
        for node_id in self.ids:
            self.start(node_id)
        await self.cluster.wait_serving()
        await self.wait_leader(30)

    def start(self, node_id: NodeId) -> None:
        """Start the node unless it runs."""
        if node_id in self.cluster.nodes and not self.cluster.is_running(node_id):
            self.cluster.start(node_id)
            self.starts += 1
            if node_id not in self._watchers:
                self._watchers[node_id] = asyncio.create_task(self._watch(node_id))

    async def revive(self, node_id: NodeId) -> None:
        """Start the node unless it is running, and wait until it serves.

        A failed start is recorded as a failure.
        """
        if node_id not in self.cluster.nodes:
            return
        self.start(node_id)
        try:
            await self.cluster.wait_serving(node_id)
        except UnknownNode:
            return  # it has left meanwhile
        except NodeNotStarted as error:
            process = self.cluster.process(node_id)
            if (
                process not in self._killed
                and process not in self._reported
                and self._disk_fault_of(node_id, process) is None
            ):
                self._reported.add(process)
                self.crashes += 1
                self.fail(str(error))

    def kill(self, *node_ids: NodeId) -> None:
        """Kill all that run, at nearly the same time."""
        running = [
            node_id for node_id in node_ids if node_id in self.cluster.nodes and self.cluster.is_running(node_id)
        ]
        self._killed.update(self.cluster.process(node_id) for node_id in running)
        self._sigkilled.update(self.cluster.process(node_id) for node_id in running)
        self.cluster.kill(*running)

    def wipe(self, node_id: NodeId) -> None:
        """Kill the node and move its data directory aside, where it is kept for debugging."""
        self.kill(node_id)
        self.wipes += 1
        data = Path(self.cluster.node(node_id).data_dir)
        if data.exists():
            data.rename(data.with_name(f"data.lost-{self.wipes}"))

    async def stop(self, node_id: NodeId) -> None:
        """Stop the node with SIGTERM.

        A nonzero exit code is a failure, unless its disk is faulty or another fault kills it.
        """
        if not self.cluster.is_running(node_id):
            return
        process, served = self.cluster.process(node_id), self.cluster.is_serving(node_id)
        self._killed.add(process)
        process.send_signal(signal.SIGCONT)
        codes = await asyncio.to_thread(self.cluster.stop, node_id)
        expected = [0] if served else [0, -signal.SIGTERM]  # it may not have its handlers yet
        if process in self._sigkilled:
            expected.append(-signal.SIGKILL)
        if codes[node_id] not in expected and self._disk_fault_of(node_id, process) is None:
            self.fail(
                f"{node_id} exited with code {codes[node_id]} after SIGTERM: {self.cluster.last_log_line(node_id)}"
            )

    @contextlib.contextmanager
    def frozen(self, node_id: NodeId) -> Iterator[None]:
        """Freeze the node by SIGSTOP. At the end the same process gets SIGCONT."""
        process = self.cluster.process(node_id)
        self.cluster.pause(node_id)
        try:
            yield
        finally:
            if process.poll() is None:
                process.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def broken_disk(
        self, node_id: NodeId, kind: str, switches: Mapping[str, object], *, may_end: bool
    ) -> Iterator[None]:
        """Set the disk's switches for the duration of the block.

        `may_end`: the fault may stop the node, which is then not restarted until the fault is
        cleared.
        """
        local = self.cluster.node(node_id)
        if may_end:
            self._broken[node_id] = kind
            self._excused[self.cluster.process(node_id)] = kind
        disk.turn(local.data_dir, switches)
        try:
            yield
        finally:
            disk.turn(local.data_dir, {})
            if may_end and node_id in self.cluster.nodes:
                self._excused[self.cluster.process(node_id)] = kind  # perhaps another process
            self._broken.pop(node_id, None)

    def add_spare(self) -> LocalNode:
        """Add a node with a new name, configured to join. It is not started."""
        self.spares += 1
        local = self._local(f"n{self.count + self.spares}")
        self.cluster.nodes[local.node_id] = local
        self._configure(local, {})
        return local

    async def forget(self, node_id: NodeId) -> None:
        """Stop a node that is no member any more, and forget it."""
        await self.stop(node_id)
        watcher = self._watchers.pop(node_id, None)
        if watcher is not None:
            watcher.cancel()
        self._sightings.pop(node_id, None)
        del self.cluster.nodes[node_id]
        if self.network is not None:
            self.network.remove(node_id)

    async def close(self) -> None:
        """Kill the remaining processes, and stop watching."""
        for watcher in self._watchers.values():
            watcher.cancel()
        await asyncio.gather(*self._watchers.values(), return_exceptions=True)
        self._watchers.clear()
        await self.cluster.disconnect()
        for local in self.cluster.nodes.values():
            disk.turn(local.data_dir, {})
        self.cluster.close()

    def fail(self, reason: str) -> None:
        self.failures.append(reason)
        self.say(f"FOUND: {reason}")

    # --- Watching

    def leader(self) -> NodeId | None:
        """The leader of the highest term that any node reported within the last second."""
        since = time.monotonic() - 1.0
        leading = [
            (seen.status["term"], node_id)
            for node_id, seen in self._sightings.items()
            if seen.at > since and seen.status["role"] == "leader" and node_id in self.cluster.nodes
        ]
        return max(leading)[1] if leading else None

    def membership_of(self, node_id: NodeId) -> dict[str, Any]:
        """The membership that the node reported last. Fields as in `replog.types.Membership`."""
        membership: dict[str, Any] = self._sightings[node_id].status["membership"]
        return membership

    async def wait_leader(self, seconds: float) -> NodeId:
        """Wait for a leader. Raises TimeoutError."""
        deadline = time.monotonic() + seconds
        while (leader := self.leader()) is None:
            if time.monotonic() > deadline:
                raise TimeoutError(f"no leader was seen for {seconds:.0f} s")
            await asyncio.sleep(0.02)
        return leader

    def is_watched_running(self, node_id: NodeId) -> bool:
        return node_id in self.cluster.nodes and self.cluster.is_running(node_id)

    async def _watch(self, node_id: NodeId) -> None:
        """Poll the node's status and process until the node is removed."""
        client: AdminClient | None = None
        asked = 0.0
        try:
            while True:
                await self._observe(node_id)
                now = time.monotonic()
                if self.cluster.is_running(node_id) and now - asked >= _ASK_SECONDS:
                    asked = now
                    client = client or AdminClient(self.cluster.node(node_id).address, timeout=_ANSWER_SECONDS_MAX)
                    with contextlib.suppress(ReplogError):
                        self._saw(node_id, await client.status())
                await asyncio.sleep(_LOOK_SECONDS)
        finally:
            if client is not None:
                await client.close()

    def _saw(self, node_id: NodeId, status: dict[str, Any]) -> None:
        self._sightings[node_id] = Observation(time.monotonic(), status)
        self.term_max = max(self.term_max, status["term"])
        if status["role"] == "leader":
            known = self.leaders.setdefault(status["term"], node_id)
            if known != node_id:
                self.fail(f"two leaders in term {status['term']}: {known} and {node_id}")

    async def _observe(self, node_id: NodeId) -> None:
        """Handle an unexpected exit."""
        process = self.cluster.process(node_id)
        code = process.poll()
        if code is None or process in self._killed or process in self._reported:
            return
        self._reported.add(process)
        excuse = self._disk_fault_of(node_id, process)
        line = self.cluster.last_log_line(node_id)
        if excuse is not None:
            self.disk_ends[excuse] += 1
            self.say(f"{node_id} exited because of its disk ({excuse}): {line}")
        else:
            self.crashes += 1
            self.fail(f"{node_id} exited unexpectedly with code {code}: {line}")
        if self.may_start(node_id):
            self.start(node_id)

    def may_start(self, node_id: NodeId) -> bool:
        """Whether its disk lets the node run."""
        return node_id not in self._broken

    def _disk_fault_of(self, node_id: NodeId, process: subprocess.Popen[bytes]) -> str | None:
        """How the disk of this process was broken. A new process meets a disk that still is."""
        return self._excused.get(process) or self._broken.get(node_id)
