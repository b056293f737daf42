"""Runs the manual's commands for the Helm chart on a local Kubernetes, under load.

`test_kubernetes.py` starts it in namespaces of its own, with a directory, an image archive and the
names of scenarios.
"""

import base64
import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path

from replog import __version__
from replog.security.authority import Authority
from replog.security.identity import ClientRole
from tests import ROOT
from tests.containers.guide import DEPLOYMENT_REFERENCE, Load, commands, refusal
from tests.containers.images import EARLIER, run
from tests.deployment.local_kubernetes import LocalKubernetes, get, kubectl, until

IMAGE = "localhost/replog"
BACKUP = "/var/lib/replog/backup.rbk"
CHART = "cluster/helm/replog"
PROJECT_CHART = "./replog-chart"
GUIDE = "deployment"
BEGAN = time.monotonic()


def follow(heading, replacements=None, page=DEPLOYMENT_REFERENCE, position=0):
    """Run a shell block under `heading`, with the checkout's chart."""
    print(f"{time.monotonic() - BEGAN:4.0f} s: {heading}", flush=True)
    block = commands(page, heading, replacements, position)
    block = block.replace("registry.example.com/replog", IMAGE).replace(PROJECT_CHART, CHART)
    script = "\n".join(line for line in block.splitlines() if not re.match("docker |.*kubectl patch pvc", line))
    run("sh", "-euc", script, seconds=900, directory=ROOT)


def helm(*arguments):
    return subprocess.run(["helm", *arguments], cwd=ROOT, capture_output=True, text=True, timeout=600)


def upgrade(*values):
    return helm("upgrade", "replog", CHART, "--reuse-values", "--wait", "--set", *values)


def secrets():
    found = get("secrets", "-l", "app.kubernetes.io/name=replog")["items"]
    return {secret["metadata"]["name"]: secret["data"] for secret in found}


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


def history():
    """The id that all nodes have."""
    wait_for_voters(3)
    nodes = json.loads(kubectl("exec", "replog-0", "--", "replog", "status", "--json"))["nodes"]
    found = {node["history_id"] for node in nodes}
    assert len(found) == 1, nodes
    assert all(found), nodes
    return found.pop()


def address(ordinal):
    return f"replog-{ordinal}.replog-headless.default.svc.cluster.local:7000"


def mount_client_secret(directory):
    """Replaces the files atomically, as a kubelet does. Returns their directory."""
    files = Path(tempfile.mkdtemp(dir=directory))
    for name, content in get("secret", "replog-client-app")["data"].items():
        (files / name).touch(0o600)
        (files / name).write_bytes(base64.b64decode(content))
    (directory / "link").symlink_to(files)
    return (directory / "link").replace(directory / "app")


def load_with(certificates):
    return Load([address(ordinal) for ordinal in range(3)], certificates)


def check(load):
    """Every node has the acknowledged writes. Returns their history."""
    until("the acknowledged writes", load.is_on_every_node)
    return until("one history", history)


def lose_volume(pod):
    before = wait_for_voters(3)
    follow("A lost volume", {"replog-1": pod})
    until("a new incarnation", lambda: wait_for_voters(3)[pod] not in (0, before[pod]))


# -- Scenarios ------------------------------------------------------------------------------------


def installation(directory):
    follow("Install the chart", page=GUIDE)
    founded = until("one history", history)
    certificates = mount_client_secret(directory)
    assert "admin" in refusal(address(0), certificates, "member", "remove", "replog-2")
    with load_with(certificates) as load:
        lose_volume("replog-1")
    assert check(load) == founded


def upgrade_in_place(directory):
    follow("Install the chart", {PROJECT_CHART: f"{directory}/earlier/{CHART} --set image.tag={EARLIER}"}, GUIDE)
    first = pods()
    with load_with(mount_client_secret(directory)) as load:
        follow("Deploy a new image", {"TAG": EARLIER}, GUIDE)
        assert pods() == first, "the chart alone restarts no pod"
        lose_volume("replog-0")
        follow("Deploy a new image", {"TAG": __version__}, GUIDE)
    assert not set(pods().values()) & set(first.values())
    assert "node.join" in kubectl("exec", "replog-0", "--", "cat", "/config/replog-0.toml")
    check(load)


def operations(directory):
    follow("Install the chart", page=GUIDE)
    founded, first = until("one history", history), pods()
    with load_with(mount_client_secret(directory)) as load:
        refused = upgrade("config.node.cash_bytes=1MiB")
        assert refused.returncode
        assert "cache_bytes (nearest)" in refused.stdout + refused.stderr + kubectl("logs", "job/replog-check")

        follow("Scale the cluster", page=GUIDE)
        wait_for_voters(5)
        follow("Scale the cluster", page=GUIDE, position=1)
        wait_for_voters(3)
        certificate = get("secret", "replog-tls-0")["data"]["tls.crt"]
        follow("Renewing a certificate")
        assert get("secret", "replog-tls-0")["data"]["tls.crt"] != certificate
        assert pods() == first, "neither a wrong setting, nor scaling, nor a renewal restarts a pod"

        follow("Rolling restart")
        wait_for_voters(3)
        assert not set(pods().values()) & set(first.values())

        assert upgrade("replicas=4").returncode == 0  # with the volume of a removed member
        wait_for_voters(4)
        run("helm", "rollback", "replog", "--wait", seconds=600)
        wait_for_voters(3)

        follow("Stopping all nodes")
        load.wait_for_writes()
        assert upgrade("replicas=0").returncode == 0
        until("no pods", lambda: not pods())
        run("helm", "rollback", "replog", "--wait", seconds=600)  # without a leader
        follow("Growing the volumes")
    assert check(load) == founded


def rotation(directory):
    follow("Install the chart", page=GUIDE)
    founded = until("one history", history)
    certificates = mount_client_secret(directory)
    former = certificates.resolve()
    with load_with(certificates) as load:
        before = secrets()
        kubectl("delete", "secret", "replog-ca")
        assert "replog-ca is missing" in upgrade("replicas=3").stderr
        follow("A deleted CA")
        assert secrets() == before

        for step in ("trust", "sign", "done"):
            follow("Rotating the CA under Kubernetes", {"$step": step, "--history-max 2": ""})
            load.wait_for_writes()  # with the files of the step before
            mount_client_secret(directory)
        rotated = secrets()
        assert "replog-ca-check" in helm("rollback", "replog", "1").stderr
        assert "The CA was rotated" in kubectl("logs", "job/replog-ca-check")
        print(helm("history", "replog").stdout)
        follow("A deleted CA")
        assert upgrade("tls.caRotation=done", "--history-max=2").returncode == 0
        assert helm("rollback", "replog", "1", "--no-hooks").returncode  # as to a revision without the Job
        assert secrets() == rotated

        run("helm", "uninstall", "replog", "--wait", seconds=600)
        follow("Install the chart", page=GUIDE)  # the client keeps its certificate
    assert check(load) == founded
    shutil.copy(certificates / "ca.crt", former)  # so that it is the node that refuses
    assert "certificate" in refusal(address(0), former, "kv", "put", "former", "CA")


def disasters(directory):
    follow("Install the chart", page=GUIDE)
    with load_with(mount_client_secret(directory)) as load:
        founded = until("one history", history)
    assert check(load) == founded
    moment = datetime.now(UTC).isoformat()
    kubectl("exec", "replog-0", "--", "replog", "kv", "put", "mistake", "1")
    kubectl("exec", "replog-0", "--", "replog", "backup", "create", BACKUP)
    follow("Restoring under Kubernetes", {"s3://bucket/replog": f"{BACKUP} --to-time {moment}"})
    restored = check(load)

    kubectl("delete", "pvc", "data-replog-1", "data-replog-2", "--wait=false")
    kubectl("delete", "pod", "replog-1", "replog-2")
    until("new pods", lambda: kubectl("wait", "--for=jsonpath={.status.phase}=Running", "pod/replog-1", "pod/replog-2"))
    follow("Recovering under Kubernetes")
    assert len({founded, restored, check(load)}) == 3


def rendered(directory):
    """A cluster that began with one pod loses that pod's volume."""
    authority = Authority.create(str(directory / "authority"))
    authority.certify_client(str(directory / "writer"), "app", ClientRole.WRITER)
    for ordinal in range(3):
        authority.certify_node(files := str(directory / f"node{ordinal}"), f"replog-{ordinal}")
        kubectl("create", "secret", "generic", f"nodes-{ordinal}", f"--from-file={files}")

    def apply(replicas):
        values = f"image.repository={IMAGE},tls.existingSecretPrefix=nodes,replicas={replicas}"
        run("sh", "-c", f"helm template replog {CHART} --no-hooks --set {values} | kubectl apply -f -", directory=ROOT)
        wait_for_voters(replicas)

    apply(1)
    with load_with(directory / "writer") as load:
        apply(3)
        founded = until("one history", history)
        lose_volume("replog-0")
    assert check(load) == founded


def main(directory, images, *scenarios):
    kubernetes = LocalKubernetes(directory, images)
    kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
    for scenario in scenarios:
        print(f"{time.monotonic() - BEGAN:4.0f} s: == {scenario}", flush=True)
        kubectl("delete", "statefulset,job,pod,pdb,service,configmap", "-l", "app.kubernetes.io/name=replog")
        kubectl("delete", "secret,pvc", "--all")  # a Helm release is a Secret
        kubernetes.add_volumes(5)
        globals()[scenario](directory)
    print(f"{time.monotonic() - BEGAN:4.0f} s: every node has all acknowledged writes")


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]), *sys.argv[2:])
    except BaseException:
        report = "kubectl get pods,pvc; kubectl get events | tail -20; kubectl logs -l app.kubernetes.io/name=replog --prefix"
        subprocess.run(report, shell=True, timeout=60)
        raise
