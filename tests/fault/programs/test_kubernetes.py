"""Kubernetes keeps all that it knows in an etcd. Here that is replog, whose leader is killed."""

from __future__ import annotations

import asyncio
import json
import shutil
import ssl
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from replog.server.local import LocalCluster
from tests.integration.cluster_of_nodes import free_ports
from tests.integration.restore.clusters import replog, restore_all

MakeCluster = Callable[..., LocalCluster]
SERVER = shutil.which("kube-apiserver")
pytestmark = [
    pytest.mark.long,
    pytest.mark.fault,
    pytest.mark.slow,
    pytest.mark.skipif(SERVER is None, reason="kube-apiserver is not installed"),
]
_MAPS = "/api/v1/namespaces/default/configmaps"
_COUNT = 300


class Kubernetes:
    """Its API, asked as an administrator."""

    def __init__(self, port: int) -> None:
        self._url = f"https://127.0.0.1:{port}"
        self._trust = ssl.create_default_context()
        self._trust.check_hostname = False
        self._trust.verify_mode = ssl.CERT_NONE  # the server has made itself a certificate

    def open(self, method: str, path: str, body: object = None, seconds: float = 60) -> Any:
        request = urllib.request.Request(self._url + path, method=method, data=json.dumps(body).encode())
        request.add_header("Authorization", "Bearer secret")
        request.add_header("Content-Type", "application/json")
        return urllib.request.urlopen(request, timeout=seconds, context=self._trust)

    def ask(self, method: str, path: str, body: object = None) -> Any:
        with self.open(method, path, body) as answer:
            return json.load(answer)

    def is_ready(self) -> bool:
        try:
            self.ask("GET", "/api/v1/namespaces/default")
        except OSError:
            return False
        return True


@contextmanager
def kubernetes(stores: list[str], directory: Path) -> Iterator[Kubernetes]:
    directory.mkdir()
    (directory / "tokens.csv").write_text('secret,admin,1,"system:masters"\n')
    subprocess.run(["openssl", "genrsa", "-out", directory / "key", "2048"], check=True, capture_output=True)
    (port,) = free_ports(1)
    options = {
        "etcd-servers": ",".join(f"http://{store}" for store in stores),
        "token-auth-file": directory / "tokens.csv",
        "service-account-issuer": "https://test",
        "service-account-key-file": directory / "key",
        "service-account-signing-key-file": directory / "key",
        "service-cluster-ip-range": "10.0.0.0/24",
        "cert-dir": directory,
        "bind-address": "127.0.0.1",
        "secure-port": port,
    }
    with open(directory / "log", "wb") as log:
        command = [str(SERVER), *(f"--{name}={value}" for name, value in options.items())]
        process = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        found = Kubernetes(port)
        deadline = time.monotonic() + 90
        while not found.is_ready():
            in_vain = time.monotonic() > deadline or process.poll() is not None
            assert not in_vain, (directory / "log").read_text()[-3000:]
            time.sleep(0.2)
        yield found
    finally:
        process.kill()
        process.wait()


def config_map(number: int) -> dict[str, Any]:
    return {"metadata": {"name": f"map{number}"}, "data": {"number": str(number)}}


def follow(cluster: Kubernetes, since: str, seen: list[str]) -> None:
    """Takes the names of new maps from a watch, until all were seen."""
    path = f"{_MAPS}?watch=1&labelSelector=!other&resourceVersion={since}"
    with cluster.open("GET", path) as events:
        while len(seen) < _COUNT:
            event = json.loads(events.readline())
            assert event["type"] == "ADDED", event
            seen.append(event["object"]["metadata"]["name"])


def work(cluster: LocalCluster, leader: str, directory: Path) -> None:
    with kubernetes(cluster.addresses, directory) as api:
        begun = api.ask("GET", _MAPS)
        here = {item["metadata"]["name"] for item in begun["items"]}
        seen: list[str] = []
        watching = threading.Thread(target=follow, args=(api, begun["metadata"]["resourceVersion"], seen), daemon=True)
        watching.start()
        for number in range(_COUNT):
            if number == _COUNT // 3:
                cluster.kill(leader)
            api.ask("POST", _MAPS, config_map(number))
        watching.join(30)

        names = [f"map{number}" for number in range(_COUNT)]
        assert seen == names
        found: dict[str, str] = {}
        more = ""
        while True:  # page by page, which reads an old revision
            page = api.ask("GET", f"{_MAPS}?limit=70&continue={more}")
            found |= {item["metadata"]["name"]: item["data"].get("number", "") for item in page["items"]}
            if not (more := page["metadata"].get("continue", "")):
                break
        assert {name: found[name] for name in names} == {f"map{number}": str(number) for number in range(_COUNT)}
        assert set(found) == {*names, *here}

        with pytest.raises(urllib.error.HTTPError, match="Conflict"):  # it exists
            api.ask("POST", _MAPS, config_map(0))
        api.ask("DELETE", _MAPS)
        assert not api.ask("GET", _MAPS)["items"]


async def test_kubernetes_goes_on_without_a_fault_when_the_leading_node_is_killed(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    cluster = make_cluster()
    cluster.start_all()
    leader = await cluster.wait_leader()

    await asyncio.to_thread(work, cluster, leader, tmp_path / "kubernetes")
    await cluster.disconnect()


def names_in(listing: Any) -> set[str]:
    return {item["metadata"]["name"] for item in listing["items"] if item["metadata"]["name"].startswith("map")}


def restore_under_kubernetes(cluster: LocalCluster, directory: Path) -> None:
    with kubernetes(cluster.addresses, directory / "kubernetes") as api:
        api.ask("POST", _MAPS, config_map(0))
        done = replog("backup", "create", directory / "backup.rbk", "--endpoints", ",".join(cluster.addresses))
        assert done.code == 0, done.err
        api.ask("DELETE", f"{_MAPS}/map0")
        lost = api.ask("POST", _MAPS, config_map(1))["metadata"]["resourceVersion"]

        with api.open("GET", f"{_MAPS}?watch=1&resourceVersion={lost}", seconds=120) as events:
            cluster.kill(*cluster.nodes)
            restore_all(directory / "backup.rbk", [node.config_path for node in cluster.nodes.values()], "--force")
            cluster.start_all()
            assert all(json.loads(line)["type"] == "ERROR" for line in events)  # the watch ends

        deadline = time.monotonic() + 120
        while True:
            with suppress(urllib.error.HTTPError):  # while the watch cache is rebuilt
                if names_in(cached := api.ask("GET", f"{_MAPS}?resourceVersion=0")) == {"map0"}:
                    break
            assert time.monotonic() < deadline, "the watch cache still has the lost state"
            time.sleep(0.2)
        version = cached["metadata"]["resourceVersion"]
        assert int(version) > int(lost)
        with api.open("GET", f"{_MAPS}?watch=1&fieldSelector=metadata.name=map2&resourceVersion={version}") as events:
            api.ask("POST", _MAPS, config_map(2))
            assert json.loads(events.readline())["type"] == "ADDED"
        assert names_in(api.ask("GET", _MAPS)) == {"map0", "map2"}


async def test_a_running_api_server_resynchronises_after_a_restore(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster()
    cluster.start_all()
    await cluster.wait_leader()

    await asyncio.to_thread(restore_under_kubernetes, cluster, tmp_path)
    await cluster.disconnect()
