"""The manifests that the real Helm renders. `test_kubernetes.py` runs them."""

import base64
import subprocess

import pytest
import yaml

from replog.config import CertificateFiles
from replog.security.description import describe
from replog.security.identity import CERTIFIED_NAME
from replog.server.config_file import load
from tests import ROOT

pytestmark = pytest.mark.long

CHART = ROOT / "cluster/helm/replog"


def helm(*values):
    command = ["helm", "template", "db", CHART, "--namespace=shop", "--set=image.repository=localhost/replog"]
    return subprocess.run([*command, *values], capture_output=True, text=True, timeout=120)


def render(*values):
    done = helm(*values)
    assert done.returncode == 0, done.stderr
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(done.stdout) if each}


def configuration(manifests, pod, tmp_path):
    path = tmp_path / "node.toml"
    path.write_text(manifests["ConfigMap", "db-replog"]["data"][f"{pod}.toml"])
    path.chmod(0o600)
    return load(str(path), {"REPLOG_DATA_DIR": "data"})


def test_settings_reach_every_node_and_only_the_first_nodes_bootstrap(tmp_path):
    manifests = render(
        "--set=replicas=5,initialReplicas=3,tls.existingSecretPrefix=nodes,backup.to=s3://bucket/a?region=x",
        '--set-json=config={"node": {"snapshot_entries": 2000000, "preallocate": false}, "etcd": {"quota_bytes": "4GiB"}}',
        '--set-json=app="jobs=replog.objects:Queue[str]"',
    )

    first, last = (configuration(manifests, pod, tmp_path) for pod in ("db-replog-2", "db-replog-4"))

    assert list(first.cluster.initial_members) == ["db-replog-0", "db-replog-1", "db-replog-2"]
    assert first.node.advertise_address == first.cluster.initial_members["db-replog-2"]
    assert last.node.advertise_address == "db-replog-4.db-replog-headless.shop.svc.cluster.local:7000"
    assert not last.cluster.initial_members
    assert (last.node.snapshot_entries, last.node.preallocate, last.etcd.quota_bytes) == (2_000_000, False, 4 << 30)
    assert (last.node.backup_to, last.process.app) == ("s3://bucket/a?region=x", "jobs=replog.objects:Queue[str]")
    assert not [name for kind, name in manifests if kind == "Secret"]


def test_settings_restart_the_pods_and_scaling_does_not():
    def pod(*values):
        return render("--set=tls.existingSecretPrefix=nodes", *values)["StatefulSet", "db-replog"]["spec"]["template"]

    assert pod() == pod("--set=replicas=5") != pod("--set=config.process.log_level=debug")
    chosen = pod("--set=antiAffinity=hard,backup.existingSecret=s3,image.tag=20261224")["spec"]
    assert chosen["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert chosen["containers"][0]["envFrom"] == [{"secretRef": {"name": "s3"}}]
    assert chosen["containers"][0]["image"] == "localhost/replog:20261224"
    assert chosen["volumes"][-1]["projected"]["sources"][2]["secret"]["name"] == "nodes-2"


def test_each_generated_certificate_has_one_identity(tmp_path):
    manifests = render("--set=replicas=1,tls.clients.prometheus=reader")

    for secret, expected in (("tls-0", ("node", "db-replog-0")), ("client-prometheus", ("client", "prometheus"))):
        for name, content in manifests["Secret", f"db-replog-{secret}"]["data"].items():
            (tmp_path / name).write_bytes(base64.b64decode(content))
        found = describe(CertificateFiles.in_directory(str(tmp_path)))
        assert (found.identity.kind, found.identity.name, found.problems) == (*expected, ())


def test_the_pod_monitor_selects_the_nodes_and_has_the_certificate_and_job_that_it_needs():
    manifests = render(
        "--set=fullnameOverride=db,tls.clients.prometheus=reader,podMonitor.enabled=true,podMonitor.labels.release=kps"
    )

    monitor, pod = manifests["PodMonitor", "db"], manifests["StatefulSet", "db"]["spec"]["template"]
    (endpoint,) = monitor["spec"]["podMetricsEndpoints"]
    tls = endpoint["tlsConfig"]
    assert monitor["metadata"]["labels"]["release"] == "kps"
    assert monitor["spec"]["selector"]["matchLabels"] == pod["metadata"]["labels"]
    assert endpoint["port"] == pod["spec"]["containers"][0]["ports"][0]["name"]
    assert tls["serverName"] == CERTIFIED_NAME
    assert endpoint["relabelings"][0]["replacement"] == "replog/shop/db"
    for file in (tls["ca"]["secret"], tls["cert"]["secret"], tls["keySecret"]):
        assert manifests["Secret", file["name"]]["data"][file["key"]]


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        ("replica=5", "replica"),
        ("replicas=0", "/replicas"),
        ("replicas=8", "/replicas"),
        ("image.repository=", "image.repository is required"),
        ("persistence.size=8GB", "/persistence/size"),
        ("tls.clients.app=owner", "/tls/clients/app"),
        ("tls.clients.app=writer,tls.existingSecretPrefix=nodes", "use your own CA"),
        ("podMonitor.enabled=true", "set tls.clients.prometheus=reader"),
        ("backup.to=/backups", "/backup/to"),
        ("config.node.Data-Dir=/data", "config.node.Data-Dir is set by the chart"),
        ("fullnameOverride=" + "a" * 53, "at most 52 characters"),
    ],
)
def test_a_wrong_value_is_named(value, cause):
    done = helm(f"--set={value}")

    assert done.returncode
    assert cause in done.stderr
