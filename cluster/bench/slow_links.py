"""Catch-up and large writes over a slow link, beside etcd. Run it as root, on Linux.

    python -m cluster.bench.slow_links [--etcd BINARY] [--links slow,lossy] [--mebibytes 4]

The benchmark moves into a network namespace of its own, in which two members run. The third runs in
another, behind a `PacketLink`, so that the kernel's TCP meets real delay and loss. The client has
an unshaped path to it. Both systems get the same requests, through etcd's JSON API.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from itertools import product
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, Final

from cluster.bench.packet_link import PacketLink, Shape
from replog.config import KIB, MIB

LINKS: Final = {
    "slow": Shape(megabits=2),
    "lossy": Shape(megabits=20, delay_seconds=0.04, loss=0.01),
    "bloated": Shape(megabits=2, queue_seconds=3),
}
CASES: Final = ("log", "snapshot", "text-snapshot")
_PEERS: Final = {"n1": "10.9.0.1:7001", "n2": "10.9.0.1:7002", "n3": "10.9.0.2:7003"}
_CLIENT_HOSTS: Final = {"n1": "127.0.0.1", "n2": "127.0.0.1", "n3": "10.9.1.2"}
_REPLOG: Final = str(Path(sys.executable).with_name("replog"))
_VALUE_BYTES: Final = 64 * KIB
_SECONDS_MAX: Final = 60


def _run(command: str) -> None:
    subprocess.run(command.split(), check=True, stdout=subprocess.DEVNULL)


def _wait(condition: Callable[[], object]) -> float:
    """Returns the seconds until `condition` holds."""
    began = time.monotonic()
    while time.monotonic() < began + _SECONDS_MAX:
        with suppress(OSError):
            if condition():
                return time.monotonic() - began
        time.sleep(0.05)
    raise TimeoutError(f"not done after {_SECONDS_MAX} s")


@contextmanager
def _far_namespace() -> Iterator[str]:
    """Yields the prefix that runs a command behind the link."""
    with subprocess.Popen(["unshare", "--net", "cat"], stdin=subprocess.PIPE) as holder:
        _wait(lambda: os.readlink(f"/proc/{holder.pid}/ns/net") != os.readlink("/proc/self/ns/net"))
        far = f"nsenter --net --target {holder.pid}"
        _run(f"ip link set far0 netns {holder.pid}")
        _run(f"ip link add near1 type veth peer name far1 netns {holder.pid}")
        for end, prefix, side in ((1, "", "near"), (2, far, "far")):
            _run(f"{prefix} ip link set lo up")
            for number in (0, 1):
                _run(f"{prefix} ip address add 10.9.{number}.{end}/24 dev {side}{number}")
                _run(f"{prefix} ip link set {side}{number} up")
        yield far


class Members:
    """Three members of etcd, or of replog if `etcd` is empty. `compacts` keeps their logs short."""

    def __init__(self, etcd: str, directory: Path, far: str, *, compacts: bool) -> None:
        self._etcd, self._directory, self._far, self._compacts = etcd, directory, far, compacts
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def _port(self, name: str) -> int:
        return (8000 if self._etcd else 7000) + int(name[1])

    def start(self, name: str) -> None:
        settings: dict[str, object] = {"data_dir": self._directory / name}
        if self._etcd:
            command, prefix = [self._etcd], "ETCD_"
            settings |= dict.fromkeys(("listen_peer_urls", "initial_advertise_peer_urls"), f"http://{_PEERS[name]}")
            url = f"http://{_CLIENT_HOSTS[name]}:{self._port(name)}"
            settings |= {"name": name, "listen_client_urls": url, "advertise_client_urls": url}
            settings["initial_cluster"] = ",".join(f"{each}=http://{peer}" for each, peer in _PEERS.items())
            if self._compacts:
                settings["snapshot_count"] = 100
        else:
            command, prefix = [_REPLOG, "serve", "--insecure"], "REPLOG_"
            settings |= {"node_id": name, "bind_address": f"0.0.0.0:{self._port(name)}", "insecure_anywhere": 1}
            settings |= {"advertise_address": _PEERS[name], "initial_members": ",".join(map("=".join, _PEERS.items()))}
            if self._compacts:
                settings |= {"trailing_entries": 0, "segment_bytes_max": MIB, "snapshots_retained": 1}
        self._processes[name] = subprocess.Popen(
            [*(self._far.split() if name == "n3" else ()), *command],
            env=os.environ | {prefix + key.upper(): str(value) for key, value in settings.items()},
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    def kill(self, name: str) -> None:
        with self._processes.pop(name) as process:
            process.kill()

    def close(self) -> None:
        for name in [*self._processes]:
            self.kill(name)

    def call(self, name: str, path: str, **fields: object) -> dict[str, Any]:
        with closing(HTTPConnection(_CLIENT_HOSTS[name], self._port(name), timeout=_SECONDS_MAX)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(fields, default=lambda data: b64encode(data).decode()))
            return dict(json.load(connection.getresponse()))

    def put(self, name: str, key: bytes, value: bytes = b"") -> bool:
        return "header" in self.call(name, "kv/put", key=key, value=value)

    def push_out_of_log(self) -> None:
        """Compact the logs. etcd always keeps 5,000 entries, so it gets some that do nothing."""
        if self._compacts and self._etcd:
            for _ in range(5200):
                self.call("n1", "kv/deleterange", key=b"missing")
        elif self._compacts:
            _run(f"{_REPLOG} snapshot take --endpoints 127.0.0.1:7001,127.0.0.1:7002")

    def has(self, name: str, key: bytes) -> bool:
        return "kvs" in self.call(name, "kv/range", key=key, serializable=True, keys_only=True)


def _value(random: Random, case: str) -> bytes:
    if case != "text-snapshot":
        return random.randbytes(_VALUE_BYTES)
    row = b'{"order": %d, "customer": %d, "state": "shipped"}'
    return b"".join(row % (random.getrandbits(32), random.getrandbits(16)) for _ in range(1500))[:_VALUE_BYTES]


def measure(members: Members, link: PacketLink, shape: Shape, case: str, size_bytes: int) -> str:
    """Time the third member from its start until it has caught up, and then one large write."""
    link.shape = Shape()
    for name in _PEERS:
        members.start(name)
    _wait(lambda: members.put("n3", b"first"))
    time.sleep(1)
    members.kill("n3")
    _wait(lambda: members.put("n1", b"first"))
    random = Random(1)
    for number in range(size_bytes // _VALUE_BYTES):
        assert members.put("n1", b"%d" % number, _value(random, case))
    members.push_out_of_log()
    assert members.put("n1", b"last")
    before = members.call("n1", "maintenance/status")
    leader, other = ("n1", "n2") if before["leader"] == before["header"]["member_id"] else ("n2", "n1")
    link.shape, link.sent_bytes = shape, 0
    members.start("n3")
    starting = _wait(lambda: link.sent_bytes > 32 * KIB)
    try:
        seconds = _wait(lambda: members.has("n3", b"last"))
    except TimeoutError as error:
        return f"catch-up {error}, {link.sent_bytes / size_bytes:.2f} times the data"
    text = f"start {starting:4.1f} s, catch-up {seconds:5.1f} s, {link.sent_bytes / size_bytes:.2f} times the data"
    if case == "log":
        members.kill(other)  # the quorum now depends on the link
        began = time.monotonic()
        outcome = "done" if members.put(leader, b"large", random.randbytes(MIB)) else "FAILED"
        text += f"; 1 MiB put {outcome} after {time.monotonic() - began:.1f} s"
    terms = int(members.call(leader, "maintenance/status")["raftTerm"]) - int(before["raftTerm"])
    return f"{text}; {terms} new terms"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--etcd", default="etcd", help="etcd 3.5.16 or newer; empty measures only replog")
    parser.add_argument("--links", default="slow,lossy", help=f"any of {', '.join(LINKS)}")
    parser.add_argument("--cases", default=",".join(CASES))
    parser.add_argument("--mebibytes", type=int, default=4, help="how much the third member misses")
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.in_namespace:
        sys.exit(subprocess.call(["unshare", "--net", *sys.orig_argv, "--in-namespace"]))
    relay = PacketLink("near0", "far0")
    with _far_namespace() as far:
        for link, case, etcd in product(options.links.split(","), options.cases.split(","), sorted({"", options.etcd})):
            with (
                TemporaryDirectory() as root,
                closing(Members(etcd, Path(root), far, compacts=case != "log")) as members,
            ):
                result = measure(members, relay, LINKS[link], case, options.mebibytes * MIB)
            print(f"{link:8}{case:14}{'etcd' if etcd else 'replog':7}{result}", flush=True)


if __name__ == "__main__":
    main()
