"""Process management for a local cluster: start, stop, kill and pause nodes.

Nodes run in fresh interpreters, because forking is unsafe with gRPC's threads. Each node's standard
input is a pipe from the launcher, so it shuts down however the launcher exits.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final, Self

from replog.client.admin import AdminClient
from replog.client.client import ReplogClient
from replog.config import CertificateFiles
from replog.errors import OperatorError, ReplogError, UnknownNode
from replog.filesystem import OS_FILE_SYSTEM, private
from replog.security.discovery import CLUSTER_FILE
from replog.server.local_files import (
    LocalNode,
    certify,
    client_files,
    free_ports,
    plan_nodes,
    read_cluster,
    renew,
    write_list,
    write_node,
)
from replog.system import platform
from replog.types import NodeId
from replog.validation import app_settings

SERVE: Final = (sys.executable, "-m", "replog_program", "serve")
"""`replog serve`, with this interpreter."""
START_SECONDS_MAX: Final = 60.0
STOP_SECONDS_MAX: Final = 15.0
_POLL_SECONDS = 0.02
_STATUS_SECONDS = 1.0


class NodeNotStarted(OperatorError):
    """A node exited or timed out during startup. The message points to its log."""


class LocalCluster:
    """A local cluster's nodes, and the processes that this object started for them.

    As a context manager, it kills those processes on exit.
    """

    def __init__(self, directory: str, cluster_id: str, nodes: Iterable[LocalNode]) -> None:
        self.directory = directory
        self.cluster_id = cluster_id
        self.nodes: dict[NodeId, LocalNode] = {node.node_id: node for node in nodes}
        self.command: tuple[str, ...] = SERVE
        """The command that starts a node; ``--config FILE`` is added."""
        self.stdout = subprocess.DEVNULL
        """Where a node's standard output goes. With `subprocess.PIPE`, read it from `process`."""
        self.command_prefixes: dict[NodeId, tuple[str, ...]] = {}
        """Per-node command prefix, such as ``ip netns exec NAME``. It must exec the command."""
        self._processes: dict[NodeId, subprocess.Popen[bytes]] = {}
        self._unstarted: dict[NodeId, str] = {}
        """Why a process could not be spawned."""
        self._admins: dict[str, AdminClient] = {}

    # -- creation ---------------------------------------------------------------------------------

    @classmethod
    def create(
        cls,
        directory: str,
        count: int = 3,
        *,
        cluster_id: str = "local",
        cluster: Mapping[str, object] | None = None,
        node: Mapping[str, object] | None = None,
        process: Mapping[str, object] | None = None,
        port: int = 0,
        secure: bool = False,
    ) -> LocalCluster:
        """Write the files of a new cluster. Nothing is started. Raises `ConfigError`.

        `cluster`, `node` and `process`: fields that differ from the defaults of these sections.
        `secure`: also create certificates. Without them the nodes use plaintext on loopback.
        """
        nodes, root = plan_nodes(directory, count, port), Path(directory).resolve()
        if secure:
            certify(str(root), nodes)
        members = {local.node_id: local.address for local in nodes}
        for local in nodes:
            OS_FILE_SYSTEM.make_dirs(local.directory)
            write_node(cluster_id, local, {"initial_members": members, **(cluster or {})}, node or {}, process or {})
        write_list(root, cluster_id, nodes)
        return cls(str(root), cluster_id, nodes)

    def configure(
        self, local: LocalNode, cluster: Mapping[str, object], node: Mapping[str, object], process: Mapping[str, object]
    ) -> None:
        """Write the configuration file of one node. Raises `ConfigError` when it is not valid."""
        if self.certificate_files is not None:
            certify(self.directory, [local])
        write_node(self.cluster_id, local, cluster, node, process)

    @classmethod
    def open(cls, directory: str) -> LocalCluster:
        """The cluster that `create` made in `directory`. Raises `ConfigError`."""
        return cls(*read_cluster(directory))

    # -- processes --------------------------------------------------------------------------------

    def start(self, node_id: NodeId) -> None:
        """Start the process of `node_id` without waiting; see `wait_serving`."""
        local = self.node(node_id)
        assert not self.is_running(node_id), f"{node_id} runs already"
        self._unstarted.pop(node_id, None)
        Path(local.ready_path).unlink(missing_ok=True)
        if node_id in self._processes:
            self._reap(node_id)  # one that ended by itself
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}
        with open(local.log_path, "ab", opener=private) as log:
            self._processes[node_id] = subprocess.Popen(
                [*self.command_prefixes.get(node_id, ()), *self.command, "--config", local.config_path],
                stdin=subprocess.PIPE,
                stdout=self.stdout,
                stderr=log,
                env=inherited | app_settings.variables_in(os.environ),
                **platform.OWN_PROCESS_GROUP,  # Ctrl-C is for the launcher, which stops its nodes in order
            )

    def start_all(self) -> None:
        """Start every node that does not run.

        `wait_started` says which could not be started, and why.
        """
        for node_id in self.nodes:
            if not self.is_running(node_id):
                try:
                    self.start(node_id)
                except OSError as error:
                    self._unstarted[node_id] = f"{error.filename}: {error.strerror}"

    def node(self, node_id: NodeId) -> LocalNode:
        """Raises `UnknownNode`."""
        if node_id not in self.nodes:
            raise UnknownNode(node_id, tuple(self.nodes))
        return self.nodes[node_id]

    def process(self, node_id: NodeId) -> subprocess.Popen[bytes]:
        """The process that was started last for `node_id`."""
        return self._processes[self.node(node_id).node_id]

    def is_running(self, node_id: NodeId) -> bool:
        process = self._processes.get(node_id)
        return process is not None and process.poll() is None

    def is_serving(self, node_id: NodeId) -> bool:
        """Whether the process that was started last serves already."""
        return os.path.exists(self.node(node_id).ready_path)

    def service_addresses(self) -> dict[NodeId, str]:
        """The address of the service's own port on each node that serves one."""
        serving = (local for name, local in self.nodes.items() if self.is_running(name) and self.is_serving(name))
        reports = (json.loads(Path(local.ready_path).read_text(encoding="utf-8")) for local in serving)
        return {each["node_id"]: each["service_address"] for each in reports if "service_address" in each}

    def kill(self, *node_ids: NodeId) -> None:
        """SIGKILL to each at nearly the same time. Returns when they are gone."""
        for node_id in node_ids:
            self.process(node_id).kill()
        for node_id in node_ids:
            self._reap(node_id)

    def pause(self, node_id: NodeId) -> None:
        """SIGSTOP: the process keeps its connections and does not respond."""
        platform.require_posix("pausing a node")
        self.process(node_id).send_signal(signal.SIGSTOP)

    def resume(self, node_id: NodeId) -> None:
        platform.require_posix("resuming a node")
        self.process(node_id).send_signal(signal.SIGCONT)

    def stop(self, *node_ids: NodeId) -> dict[NodeId, int]:
        """SIGTERM to each, and SIGKILL after `STOP_SECONDS_MAX`. Returns the exit codes."""
        for node_id in node_ids:
            platform.ask_to_stop(self.process(node_id))
        deadline = time.monotonic() + STOP_SECONDS_MAX
        codes: dict[NodeId, int] = {}
        for node_id in node_ids:
            process = self.process(node_id)
            try:
                process.wait(max(0.0, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                process.kill()
            codes[node_id] = self._reap(node_id)
        return codes

    def stop_all(self) -> dict[NodeId, int]:
        return self.stop(*(node_id for node_id in self.nodes if self.is_running(node_id)))

    def close(self) -> None:
        """Kill the remaining processes."""
        self.kill(*(node_id for node_id in self.nodes if self.is_running(node_id)))
        for node_id in self._processes:
            self._reap(node_id)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _reap(self, node_id: NodeId) -> int:
        process = self._processes[node_id]
        code = process.wait()
        for pipe in (process.stdin, process.stdout):
            if pipe is not None:
                with contextlib.suppress(BrokenPipeError):
                    pipe.close()
        return code

    # -- status -----------------------------------------------------------------------------------

    @property
    def addresses(self) -> list[str]:
        return [local.address for local in self.nodes.values()]

    @property
    def certificate_files(self) -> CertificateFiles | None:
        """The client certificate, or None if the cluster uses plaintext."""
        return client_files(self.directory)

    def renew_certificates(self) -> None:
        """Renew certificates that expire soon; running nodes reload them. Raises `ConfigError`."""
        # `replog cert revoke` may have deleted the client's certificate.
        if self.certificate_files is not None or any(local.has_certificates for local in self.nodes.values()):
            renew(self.directory, self.nodes.values())

    def client(self) -> ReplogClient:
        """A client of the cluster, which finds the leader."""
        return ReplogClient(self.addresses, cluster_id=self.cluster_id, tls=self.certificate_files or "")

    def client_of(self, node_id: NodeId) -> ReplogClient:
        """A client of this one node. Its stale reads show that node's own state."""
        return ReplogClient(
            [self.node(node_id).address],
            cluster_id=self.cluster_id,
            follow_leader=False,
            tls=self.certificate_files or "",
        )

    async def wait_serving(self, *node_ids: NodeId) -> None:
        """Wait until these nodes (none named: all) serve.

        Raises `NodeNotStarted` as soon as one of them ends.
        """
        deadline = time.monotonic() + START_SECONDS_MAX
        for node_id in node_ids or list(self.nodes):
            while not self.is_serving(node_id):
                if node_id in self._unstarted:
                    raise NodeNotStarted(f"{node_id} could not be started: {self._unstarted[node_id]}")
                code, log_path = self.process(node_id).poll(), self.nodes[node_id].log_path
                if code is not None:
                    last_line = self.last_log_line(node_id)
                    raise NodeNotStarted(f"{node_id} exited with code {code}: {last_line} ({log_path})")
                if time.monotonic() > deadline:
                    raise NodeNotStarted(f"{node_id} is not serving after {START_SECONDS_MAX:.0f} s ({log_path})")
                await asyncio.sleep(_POLL_SECONDS)

    async def wait_started(self) -> dict[NodeId, str]:
        """Wait until each node serves or has failed. Returns why, for those that have failed."""
        failures: dict[NodeId, str] = {}
        for node_id in self.nodes:
            try:
                await self.wait_serving(node_id)
            except NodeNotStarted as error:
                failures[node_id] = str(error)
        return failures

    async def wait_leader(
        self, seconds: float = 30.0, *, among: Iterable[NodeId] | None = None, other_than: NodeId | None = None
    ) -> NodeId:
        """Wait for a leader. If several nodes claim to lead, return that of the highest term.

        Raises `OperatorError` after `seconds`.
        """
        deadline = time.monotonic() + seconds
        while True:
            statuses = await self.statuses(among)
            leaders = [
                (status["term"], node_id)
                for node_id, status in statuses.items()
                if status and status["role"] == "leader"
            ]
            if leaders and max(leaders)[1] != other_than:
                return max(leaders)[1]
            if time.monotonic() > deadline:
                raise OperatorError(f"no leader within {seconds:.0f} s; logs are under {self.directory}")
            await asyncio.sleep(_POLL_SECONDS)

    async def statuses(self, among: Iterable[NodeId] | None = None) -> dict[NodeId, dict[str, Any] | None]:
        """The status of each node; None for one that does not respond within a second.

        Fields as in `replog.node.status.NodeStatus`.
        """
        chosen = list(among if among is not None else self.nodes)
        statuses = await asyncio.gather(*(self._status(self.nodes[node_id].address) for node_id in chosen))
        return dict(zip(chosen, statuses, strict=True))

    async def _status(self, address: str) -> dict[str, Any] | None:
        if address not in self._admins:
            self._admins[address] = AdminClient(address, timeout=_STATUS_SECONDS, tls=self.certificate_files or "")
        try:
            return await self._admins[address].status()
        except ReplogError:
            return None

    async def disconnect(self) -> None:
        """Close the connections of `statuses`. Call it before the loop ends."""
        admins, self._admins = self._admins, {}
        for admin in admins.values():
            await admin.close()

    def last_log_line(self, node_id: NodeId) -> str:
        try:
            lines = Path(self.node(node_id).log_path).read_text(encoding="utf-8", errors="replace").splitlines()
        except OSError:
            return "(no log)"
        return next((line for line in reversed(lines) if line.strip()), "(empty log)")


__all__ = ["CLUSTER_FILE", "LocalCluster", "LocalNode", "NodeNotStarted", "free_ports"]
