"""The compose file brought up for real: three containers, killed and restarted, and what was
written is still there.
"""

from __future__ import annotations

import json
import os
import shlex
import signal
import ssl
import urllib.request
from pathlib import Path

import pytest

from replog.config import CertificateFiles
from tests.containers import images
from tests.containers.compose import NODES, Compose, wait_for

pytestmark = [pytest.mark.containers, pytest.mark.slow, pytest.mark.timeout(900)]

DOORS = ("http", "https")
PATHS = ("GET /livez", "GET /", "GET /status", "GET /events", "GET /metrics", "POST /v3/kv/range", "UPGRADE /")
KNOCK = f"""
import asyncio, collections, http.client, json, ssl
from replog.client import AdminClient
from replog.errors import ReplogError
from replog.security.authority import Authority
from replog.security.identity import ClientRole

found = collections.defaultdict(set)
for node in ("node1", "node2", "node3"):
    for path in {PATHS}:
        method, target = path.split()
        headers = {{"Connection": "Upgrade", "Upgrade": "replog-peer"}} if method == "UPGRADE" else {{}}
        secret = http.client.HTTPSConnection(node, 7000, timeout=5, context=ssl._create_unverified_context())
        for door in http.client.HTTPConnection(node, 7000, timeout=5), secret:
            door.request("GET" if headers else method, target, headers=headers)
            found[("https " if door is secret else "http ") + path].add(door.getresponse().status)

async def ask(files):
    async with AdminClient("node1:7000", tls=files) as admin:
        try:
            return str(await admin.status())
        except ReplogError as error:
            return str(error)

own = Authority.create("/tmp/authority")
files = own.certify_node("/tmp/node2", "node2", days=1), own.certify_client("/tmp/eve", "eve", ClientRole.ADMIN, days=1)
said = [asyncio.run(ask(each)) for each in files]
print(json.dumps({{name: sorted(statuses) for name, statuses in found.items()}} | {{"own certificates": said}}))
"""
"""What a neighbour gets at each door, and with certificates that it has made itself."""


def test_three_healthy_containers_answer_as_one_store(compose: Compose) -> None:
    compose.replog("node1", "kv", "put", "greeting", "hello")

    assert compose.replog("node3", "kv", "get", "greeting") == "hello"
    assert compose.replog("node2", "kv", "get", "greeting", "--consistency", "linearizable") == "hello"


def test_the_nodes_run_as_an_ordinary_user_and_show_metrics_and_readiness(compose: Compose, tmp_path: Path) -> None:
    assert compose.inside("node1", "id", "-u") == "10001"

    files = CertificateFiles.in_directory(compose.certificate(tmp_path))
    context = ssl.create_default_context(cafile=files.authority)
    context.load_cert_chain(files.certificate, files.key)
    for port in compose.ports.values():
        for path in ("metrics", "livez", "readyz"):
            with urllib.request.urlopen(f"https://127.0.0.1:{port}/{path}", timeout=5, context=context) as answer:
                assert answer.status == 200
            if path != "metrics":
                with urllib.request.urlopen(f"http://127.0.0.1:{port}/{path}", timeout=5) as answer:
                    assert answer.status == 200


def test_a_health_check_compiles_nothing(compose: Compose) -> None:
    assert compose.inside("node1", "python3", "-c", images.HAS_BYTECODE) == ""


def test_each_node_has_its_own_key_alone(compose: Compose) -> None:
    keys = {node: compose.inside(node, "cat", "/certificates/tls.key") for node in NODES}
    assert len(set(keys.values())) == 3
    for node in NODES:
        found = compose.inside(node, "sh", "-c", "find / -path /proc -prune -o -name '*.key' -print || true").split()
        assert found == ["/certificates/tls.key"]


def test_a_neighbour_without_a_certificate_changes_nothing_and_learns_nothing(compose: Compose) -> None:
    compose.replog("node1", "kv", "put", "before", "the attack")

    def neighbour(entrypoint: str, *command: str) -> str:
        start = ("docker", "run", "--rm", "--network", f"{compose.name}_default", "--entrypoint", entrypoint)
        return images.run(*start, "replog-node", *command)

    at = ("--endpoints", "node1:7000,node2:7000,node3:7000")
    attacks = (
        ("kv", "put", "before", "evil"),
        ("kv", "scan"),
        ("status",),
        ("member", "remove", "node2", "--force"),
        ("transfer-leader",),
        ("snapshot", "take"),
    )
    script = "".join(f"{shlex.join(['replog', *command, *at])} 2>&1; echo exit code $?\n" for command in attacks)
    *answers, nothing = neighbour("sh", "-c", script).split("exit code 1\n")

    assert (len(answers), nothing) == (len(attacks), "")
    for said in answers:
        assert "server requires a client certificate" in said
        assert "leads" not in said
    told = json.loads(neighbour("python3", "-c", KNOCK))
    assert all("another cluster" in said for said in told.pop("own certificates")), told
    assert told == {f"{scheme} {path}": [200 if path == "GET /livez" else 403] for scheme in DOORS for path in PATHS}

    assert compose.replog("node2", "kv", "get", "before") == "the attack"
    assert '"voters":["node1","node2","node3"]' in compose.replog("node1", "status", "--json")


def test_a_node_that_dies_is_restarted_by_the_engine_and_has_its_data(compose: Compose) -> None:
    compose.replog("node1", "kv", "put", "before", "the crash")
    before = compose.container("node2")
    process_id = before["Pid"]
    assert isinstance(process_id, int)

    os.kill(process_id, signal.SIGKILL)
    wait_for(lambda: compose.container("node2")["Pid"], lambda found: found not in (0, process_id))
    compose.wait_healthy("node2")

    assert compose.replog("node2", "kv", "get", "before", "--consistency", "stale") == "the crash"


def test_all_containers_killed_at_once_come_back_with_everything_that_was_acknowledged(compose: Compose) -> None:
    for number in range(5):
        compose.replog(NODES[number % 3], "kv", "put", f"kept/{number}", str(number))

    compose.kill(*NODES)
    compose("start", *NODES)
    compose.wait_healthy(*NODES)

    for node in NODES:
        lines = compose.replog(node, "kv", "scan", "kept/").splitlines()
        assert [line.split("\t")[0] for line in lines] == [f"kept/{number}" for number in range(5)]


def test_containers_that_are_removed_and_made_again_keep_their_volumes(compose: Compose) -> None:
    compose.replog("node1", "kv", "put", "volume", "kept")

    compose("down")
    compose("up", "--detach", "--no-build")
    compose.wait_healthy(*NODES)

    assert compose.replog("node3", "kv", "get", "volume") == "kept"


def test_a_node_stops_cleanly_when_the_engine_asks(compose: Compose) -> None:
    compose("stop", "node1")

    assert compose.container("node1")["ExitCode"] == 0
    compose("start", "node1")
    compose.wait_healthy("node1")
