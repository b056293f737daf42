"""Runs the commands of docs/kubernetes.md on a local Kubernetes, under load.

`test_kubernetes.py` starts it in namespaces of its own, with a directory and an image archive.
"""

import asyncio
import base64
import json
import re
import subprocess
import sys
import time
from pathlib import Path

from cluster.writers import Writers, judge, read_everything
from replog import ReplogClient
from tests import ROOT
from tests.containers.images import run
from tests.deployment.local_kubernetes import LocalKubernetes, get, kubectl, until

IMAGE = "localhost/replog"
BACKUP = "/var/lib/replog/backup.rbk"
GUIDE = (ROOT / "docs/kubernetes.md").read_text()
BEGAN = time.monotonic()


def follow(heading):
    """Run the first shell block under `heading`."""
    print(f"{time.monotonic() - BEGAN:4.0f} s: {heading}", flush=True)
    block = re.search(rf"^## {heading}\n.*?```sh\n(.*?)```", GUIDE, re.MULTILINE | re.DOTALL)[1]
    commands = [line for line in block.splitlines() if not re.match("docker |.*kubectl patch pvc", line)]
    script = "\n".join(commands).replace("registry.example.com/replog", IMAGE).replace("s3://bucket/replog", BACKUP)
    run("sh", "-euc", script, seconds=900, directory=ROOT)


def upgrade(*values):
    command = ["helm", "upgrade", "replog", "cluster/helm/replog", "--reuse-values", "--wait", "--set", *values]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)


def pods():
    return {
        pod["metadata"]["name"]: pod["metadata"]["uid"]
        for pod in get("pods", "-l", "app.kubernetes.io/component=node")["items"]
    }


def wait_for_voters(count):
    """Returns their incarnations."""
    names = [f"replog-{ordinal}" for ordinal in range(count)]

    def settled():
        found = json.loads(kubectl("exec", "replog-0", "--", "replog", "member", "list", "--json"))
        assert (found["voters"], found["learners"], sorted(pods())) == (names, [], names), found
        return {node["node"]: node["incarnation"] for node in found["nodes"]}

    return until(f"{count} voters", settled)


def operate():
    first = pods()
    refused = upgrade("config.node.cash_bytes=1MiB")
    assert refused.returncode
    assert "cache_bytes (nearest)" in refused.stdout + refused.stderr + kubectl("logs", "job/replog-check")

    follow("Scaling up")
    wait_for_voters(5)
    follow("Scaling down")
    wait_for_voters(3)
    certificate = get("secret", "replog-tls-0")["data"]["tls.crt"]
    follow("Renewing a certificate")
    assert get("secret", "replog-tls-0")["data"]["tls.crt"] != certificate
    assert pods() == first, "neither a wrong setting, nor scaling, nor a renewal restarts a pod"

    follow("Rolling restart")
    before = wait_for_voters(3)
    assert not set(pods().values()) & set(first.values())

    follow("A lost volume")
    until("a new incarnation", lambda: wait_for_voters(3)["replog-1"] not in (0, before["replog-1"]))

    assert upgrade("replicas=4").returncode == 0  # with the volume of a removed member
    wait_for_voters(4)
    run("helm", "rollback", "replog", "--wait", seconds=600)
    wait_for_voters(3)

    follow("Stopping all nodes")
    wait_for_voters(3)


def history():
    """The id that all nodes have."""
    wait_for_voters(3)
    (found,) = {
        node["history_id"]
        for node in json.loads(kubectl("exec", "replog-0", "--", "replog", "status", "--json"))["nodes"]
    }
    assert found
    return found


def address(ordinal):
    return f"replog-{ordinal}.replog-headless.default.svc.cluster.local:7000"


async def main(directory, images):
    LocalKubernetes(directory, images).add_volumes(6)
    kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
    follow("Installation")
    founded = until("one history", history)
    (certificates := directory / "app").mkdir(mode=0o700)
    for name, content in get("secret", "replog-client-app")["data"].items():
        (certificates / name).write_bytes(base64.b64decode(content))
    removal = [sys.executable, "-m", "replog_program", "member", "remove", "replog-2", "-e", address(0)]
    denied = subprocess.run([*removal, "--certificates", certificates], capture_output=True, text=True, timeout=120)
    assert denied.returncode
    assert "admin" in denied.stderr, denied.stderr

    def client(ordinals=(0, 1, 2)):
        return ReplogClient([address(ordinal) for ordinal in ordinals], tls=str(certificates))

    async with Writers(client, clients=1, in_flight=1) as writers:
        await asyncio.to_thread(operate)
        await writers.wait_acknowledged(100, seconds=120)

    def check_writes():
        for ordinal in range(3):
            until(f"replog-{ordinal}", lambda ordinal=ordinal: holds(writers.record, client([ordinal])))
        return until("one history", history)

    def survive_disasters():
        assert check_writes() == founded
        kubectl("exec", "replog-0", "--", "replog", "backup", "create", BACKUP)
        follow("Recovering from quorum loss")
        recovered = check_writes()
        follow("Restoring a backup")
        assert len({founded, recovered, check_writes()}) == 3
        follow("Growing the volumes")
        wait_for_voters(3)
        run("helm", "uninstall", "replog", "--wait", seconds=600)
        follow("Installation")
        check_writes()  # with the client's certificate from before

    await asyncio.to_thread(survive_disasters)
    print(f"{time.monotonic() - BEGAN:4.0f} s: every node has all acknowledged writes")


def holds(record, client):
    verdict = judge(record, asyncio.run(read_everything(client)))
    assert verdict.holds, verdict
    return True


if __name__ == "__main__":
    try:
        asyncio.run(main(Path(sys.argv[1]), sys.argv[2]))
    except BaseException:
        report = "kubectl get pods,pvc; kubectl get events | tail -20; kubectl logs -l app.kubernetes.io/name=replog --prefix"
        subprocess.run(report, shell=True, timeout=60)
        raise
