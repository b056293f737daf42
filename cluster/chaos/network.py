"""A network for the nodes of one run: namespaces, cuts in one direction, delay and loss.

It needs Linux, root and iproute2::

      namespace replog-chaos-PID-TIME-hub                 namespace replog-chaos-PID-TIME-n1
    ┌────────────────────────────────────┐              ┌──────────────────────────────────┐
    │ clients   hub 198.18.0.1 ── to-11 ─┼──────────────┼─ eth0 198.18.0.11   node n1      │
    │                 │bridge            │              └──────────────────────────────────┘
    │                 ├──────── to-12 ───┼──── ...n2, 198.18.0.12
    └────────────────────────────────────┘

Nothing changes in the machine's own network, and nothing leads out of this one. The addresses are
for tests of network devices (RFC 2544), and there is no default route. The run's process enters the
hub before it opens a connection.

- A **cut** from A to B gives A a wrong hardware address for B. A's packets are then dropped
  silently, as by a broken switch. The other direction still works.
- **Delay and loss** come from ``tc netem``, on what a node sends. If the kernel has no netem, the
  node's packets go through `cluster.chaos.wire`.

A namespace's name includes the pid and start time of its creator, so that the next run can
remove what a killed run has left behind.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterable
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from cluster.chaos.parent_death import dies_with_parent
from replog.errors import OperatorError
from replog.types import NodeId

PREFIX: Final = "replog-chaos-"
HUB_ADDRESS: Final = "198.18.0.1"
_HALVES: Final = ("198.18.0.0/25", "198.18.0.128/25")
"""The subnet as two routes, which take precedence because they are more specific."""
_FIRST_HOST: Final = 11
_WRONG_HARDWARE: Final = "02:00:00:00:0b:ad"
_CLONE_NEWNET: Final = 0x40000000
_COMMAND_SECONDS_MAX: Final = 20.0


class NetworkFailed(OperatorError):
    """A command of iproute2 failed. The message has the command and its output."""


def missing() -> str:
    """Why namespaces are unavailable here; empty if they are available."""
    if sys.platform != "linux":
        return "namespaces need Linux"
    if os.geteuid() != 0:
        return "not run as root"
    if shutil.which("ip") is None:
        return "iproute2 (ip) is not installed"
    try:
        _ip("netns", "list")
    except NetworkFailed as error:
        return str(error)
    return ""


class Network:
    """The namespaces of one run.

    As a context manager it makes the hub, and removes everything at the end.
    """

    def __init__(self) -> None:
        pid = os.getpid()
        self.name = f"{PREFIX}{pid}-{start_time(pid)}"
        self._hub = f"{self.name}-hub"
        self._hosts: dict[NodeId, int] = {}
        self._wires: dict[NodeId, subprocess.Popen[bytes]] = {}
        self._home = -1
        self._next_host = _FIRST_HOST
        self.has_netem = False

    def __enter__(self) -> Self:
        remove_leftovers()
        try:
            self._make_hub()
            self._enter()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _make_hub(self) -> None:
        _ip("netns", "add", self._hub)
        self._hub_ip("link", "set", "lo", "up")
        self._hub_ip("link", "add", "hub", "type", "bridge")
        self._hub_ip("addr", "add", f"{HUB_ADDRESS}/24", "dev", "hub")
        self._hub_ip("link", "set", "hub", "up")
        # Pass on packets from a wire, though they do not come from where their sender is.
        self._settings(
            self._hub, "net/ipv4/ip_forward=1", "net/ipv4/conf/all/rp_filter=0", "net/ipv4/conf/default/rp_filter=0"
        )
        self.has_netem = shutil.which("tc") is not None and _succeeds(
            "tc", "-n", self._hub, "qdisc", "add", "dev", "hub", "root", "netem"
        )
        if self.has_netem:
            _run("tc", "-n", self._hub, "qdisc", "del", "dev", "hub", "root")

    def _enter(self) -> None:
        """Move this thread into the hub, with all threads and processes that it starts later."""
        self._home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        hub = os.open(f"/run/netns/{self._hub}", os.O_RDONLY | os.O_CLOEXEC)
        try:
            _set_namespace(hub)
        finally:
            os.close(hub)

    def close(self) -> None:
        """Leave the hub, and remove all namespaces of this run with the processes in them.

        It may be called twice.
        """
        for node_id in list(self._wires):
            self.calm(node_id)
        if self._home >= 0:
            _set_namespace(self._home)
            os.close(self._home)
            self._home = -1
        for namespace in _namespaces():
            if namespace.startswith(f"{self.name}-"):
                _remove(namespace)
        self._hosts.clear()

    # --- Nodes

    def add(self, node_id: NodeId) -> str:
        """Make a namespace for the node, joined to the hub. Returns its IP address."""
        host, namespace = self._next_host, self.namespace(node_id)
        self._next_host += 1
        assert host < 255
        self._hosts[node_id] = host
        _ip("netns", "add", namespace)
        self._hub_ip("link", "add", f"to-{host}", "type", "veth", "peer", "name", "eth0", "netns", namespace)
        self._hub_ip("link", "set", f"to-{host}", "master", "hub", "up")
        self._settings(
            namespace,
            "net/ipv4/conf/all/rp_filter=0",
            "net/ipv4/conf/default/rp_filter=0",
            "net/ipv4/conf/eth0/rp_filter=0",
        )
        _ip("-n", namespace, "addr", "add", f"{self.address(node_id)}/24", "dev", "eth0")
        _ip("-n", namespace, "link", "set", "lo", "up")
        _ip("-n", namespace, "link", "set", "eth0", "up")
        return self.address(node_id)

    def remove(self, node_id: NodeId) -> None:
        self.calm(node_id)
        _remove(self.namespace(node_id))
        del self._hosts[node_id]

    def namespace(self, node_id: NodeId) -> str:
        return f"{self.name}-{node_id}"

    def address(self, node_id: NodeId) -> str:
        return f"198.18.0.{self._hosts[node_id]}"

    def command_prefix(self, node_id: NodeId) -> tuple[str, ...]:
        """The prefix that runs a command in the node's namespace, in the same process."""
        return (shutil.which("ip") or "ip", "netns", "exec", self.namespace(node_id))

    # --- Faults

    def cut(self, source: NodeId, target: NodeId) -> None:
        """Drop everything that `source` sends to `target`. The other direction is unaffected."""
        if source in self._hosts and target in self._hosts:
            self._node_ip(
                source,
                "neigh",
                "replace",
                self.address(target),
                "lladdr",
                _WRONG_HARDWARE,
                "dev",
                "eth0",
                "nud",
                "permanent",
            )

    def reconnect(self, source: NodeId, target: NodeId) -> None:
        """Undo `cut`. Without a cut it does nothing."""
        if source in self._hosts and target in self._hosts:
            _succeeds(_IP, "-n", self.namespace(source), "neigh", "del", self.address(target), "dev", "eth0")

    def cut_all(self, pairs: Iterable[tuple[NodeId, NodeId]]) -> None:
        for source, target in pairs:
            self.cut(source, target)

    def reconnect_all(self, pairs: Iterable[tuple[NodeId, NodeId]]) -> None:
        for source, target in pairs:
            self.reconnect(source, target)

    def disturb(self, node_id: NodeId, *, delay_ms: int = 0, jitter_ms: int = 0, loss_percent: float = 0.0) -> None:
        """Delay what the node sends by `delay_ms`, plus or minus `jitter_ms`, and lose some."""
        assert jitter_ms <= delay_ms
        if node_id not in self._hosts:
            return
        self.calm(node_id)
        if self.has_netem:
            delay = ("delay", f"{delay_ms}ms", f"{jitter_ms}ms") if delay_ms else ()
            loss = ("loss", f"{loss_percent}%") if loss_percent else ()
            _run("tc", "-n", self.namespace(node_id), "qdisc", "replace", "dev", "eth0", "root", "netem", *delay, *loss)
        else:
            self._string_wire(node_id, delay_ms, jitter_ms, loss_percent)

    def calm(self, node_id: NodeId) -> None:
        """Undo `disturb`. Without a disturbance it does nothing."""
        wire = self._wires.pop(node_id, None)
        if wire is not None:
            wire.kill()  # its devices go with it, and the routes with them
            wire.wait()
            assert wire.stdout is not None
            wire.stdout.close()
        elif self.has_netem and node_id in self._hosts:
            _succeeds("tc", "-n", self.namespace(node_id), "qdisc", "del", "dev", "eth0", "root")

    def heal(self) -> None:
        """Undo every cut and disturbance."""
        for source in list(self._hosts):
            self.calm(source)
            _ip("-n", self.namespace(source), "neigh", "flush", "dev", "eth0", "nud", "permanent")

    def _string_wire(self, node_id: NodeId, delay_ms: int, jitter_ms: int, loss_percent: float) -> None:
        """Send the node's packets through a process of ours, which delays or drops them."""
        host = self._hosts[node_id]
        near, far = f"wire-{host}", f"out-{host}"
        self._wires[node_id] = wire = subprocess.Popen(
            [
                *dies_with_parent(),
                sys.executable,
                "-m",
                "cluster.chaos.wire",
                near,
                far,
                str(delay_ms),
                str(jitter_ms),
                str(loss_percent),
            ],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            stdin=subprocess.DEVNULL,
            env={**os.environ, "PYTHONPATH": str(Path(__file__).resolve().parents[2])},
            start_new_session=True,
        )
        assert wire.stdout is not None
        if wire.stdout.readline() != b"ready\n":
            self.calm(node_id)
            raise NetworkFailed(
                f"{node_id}: the packet delay and loss process did not start (does /dev/net/tun exist?)"
            )
        self._hub_ip("link", "set", near, "netns", self.namespace(node_id))
        self._node_ip(node_id, "link", "set", near, "up")
        self._hub_ip("link", "set", far, "up")
        for half in _HALVES:
            self._node_ip(node_id, "route", "add", half, "dev", near, "src", self.address(node_id))

    def _hub_ip(self, *arguments: str) -> None:
        _ip("-n", self._hub, *arguments)

    def _node_ip(self, node_id: NodeId, *arguments: str) -> None:
        _ip("-n", self.namespace(node_id), *arguments)

    @staticmethod
    def _settings(namespace: str, *settings: str) -> None:
        """Set kernel settings for this namespace alone: paths under /proc/sys with their values."""
        script = "; ".join("echo {1} > /proc/sys/{0}".format(*setting.split("=")) for setting in settings)
        _ip("netns", "exec", namespace, "sh", "-ec", script)


def start_time(pid: int) -> int:
    """The process's start time in clock ticks since boot; 0 if there is no such process.

    Together with the pid, it identifies a process uniquely.
    """
    try:
        text = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace")
    except OSError:
        return 0
    return int(text.rpartition(")")[2].split()[19])


def remove_leftovers() -> list[str]:
    """Remove the namespaces of runs whose process is gone, with the processes in them.

    Returns their names.
    """
    removed: list[str] = []
    for namespace in _namespaces():
        if not namespace.startswith(PREFIX):
            continue
        pid, _, rest = namespace.removeprefix(PREFIX).partition("-")
        started = rest.partition("-")[0]
        if pid.isdigit() and started.isdigit() and start_time(int(pid)) != int(started):
            _remove(namespace)
            removed.append(namespace)
    return removed


def _namespaces() -> list[str]:
    return [line.split()[0] for line in _ip("netns", "list").splitlines() if line.strip()]


def _remove(namespace: str) -> None:
    for pid in _ip("netns", "pids", namespace).split():
        if int(pid) != os.getpid():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
    _ip("netns", "del", namespace)


def _set_namespace(descriptor: int) -> None:
    assert threading.current_thread() is threading.main_thread(), (
        "a namespace is entered by one thread; those it starts later inherit it"
    )
    libc = ctypes.CDLL(None, use_errno=True)  # os.setns comes with Python 3.12
    if libc.setns(descriptor, _CLONE_NEWNET) != 0:
        number = ctypes.get_errno()
        raise NetworkFailed(f"setns: {os.strerror(number)}")


_IP: Final = "ip"


def _ip(*arguments: str) -> str:
    return _run(_IP, *arguments)


def _run(*command: str) -> str:
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=_COMMAND_SECONDS_MAX, stdin=subprocess.DEVNULL, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NetworkFailed(f"{' '.join(command)}: {error}") from None
    if done.returncode != 0:
        raise NetworkFailed(f"{' '.join(command)}: {' '.join(done.stderr.split()) or f'exit code {done.returncode}'}")
    return done.stdout


def _succeeds(*command: str) -> bool:
    try:
        _run(*command)
    except NetworkFailed:
        return False
    return True
