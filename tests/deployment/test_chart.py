"""The manifests that the real Helm renders. `test_kubernetes.py` runs them."""

import base64
import json
import os
import re
import shutil
import subprocess

import pytest
import yaml
from cryptography import x509

from replog import __version__
from replog.config import CertificateFiles
from replog.security.description import describe
from replog.security.identity import CERTIFIED_NAME
from replog.security.trust import has_signed
from replog.server.config_file import load
from tests import ROOT
from tests.compat.releases import RELEASES, extract
from tests.containers.guide import DEPLOYMENT_REFERENCE, commands

pytestmark = pytest.mark.long

CHART = ROOT / "cluster/helm/replog"
KINDS_WITH_PODS = ("StatefulSet", "Job", "Pod")


def helm(*values, chart=CHART):
    command = ["helm", "template", "db", chart, "--namespace=shop", "--set=image.repository=localhost/replog"]
    return subprocess.run([*command, *values], capture_output=True, text=True, timeout=120)


def render(*values, chart=CHART):
    done = helm(*values, chart=chart)
    assert done.returncode == 0, done.stderr
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(done.stdout) if each}


def configuration(manifests, pod, tmp_path):
    path = tmp_path / "node.toml"
    path.write_text(manifests["ConfigMap", "db-replog"]["data"][f"{pod}.toml"])
    path.chmod(0o600)
    return load(str(path), {"REPLOG_DATA_DIR": "data"})


def installed(manifests, directory):
    """A copy of the chart whose `lookup` finds the objects in `manifests`."""
    chart = shutil.copytree(CHART, directory / "installed", dirs_exist_ok=True)
    live = {}
    for (kind, name), each in manifests.items():
        live.setdefault(kind, {})[name] = each
    (chart / "live.json").write_text(json.dumps(live))
    for template in (chart / "templates").iterdir():
        lookup = r'lookup "\S+" ("\w+") \$?\.Release\.Namespace (\$\w+|\(.*?\))'
        template.write_text(
            re.sub(lookup, r'dig \1 \2 dict ($.Files.Get "live.json" | fromJson)', template.read_text())
        )
    return chart


def earlier_chart(directory, commit=RELEASES[-1]):
    extract(commit, directory, ["cluster/helm"])
    return directory / "cluster/helm/replog"


def test_a_removed_value_is_refused_with_its_replacement():
    done = helm("--set=initialReplicas=3,tls.existingSecretPrefix=nodes")

    assert done.returncode
    assert "replicas sets the size" in done.stderr
    assert render("--set=initialReplicas=null,tls.existingSecretPrefix=nodes")


def test_settings_reach_every_node_and_founding_needs_all_of_them(tmp_path):
    manifests = render(
        "--set=replicas=5,tls.existingSecretPrefix=nodes,backup.to=s3://bucket/a?region=x",
        '--set-json=config={"node": {"snapshot_entries": 2000000, "preallocate": false}, "etcd": {"quota_bytes": "4GiB"}}',
        "--set=config.node.auto_replace=false",
        '--set-json=app="jobs=replog.objects:Queue[str]"',
    )

    first, last = (configuration(manifests, pod, tmp_path) for pod in ("db-replog-2", "db-replog-4"))

    assert last.node.advertise_address == "db-replog-4.db-replog-headless.shop.svc.cluster.local:7000"
    for each in (first, last):
        assert (each.node.expected_size, len(each.node.join), dict(each.cluster.initial_members)) == (5, 5, {})
        assert each.node.advertise_address in each.node.join
        assert not each.node.auto_replace
    assert not configuration(manifests, "db-replog-5", tmp_path).node.join
    assert (last.node.snapshot_entries, last.node.preallocate, last.etcd.quota_bytes) == (2_000_000, False, 4 << 30)
    assert (last.node.backup_to, last.process.app) == ("s3://bucket/a?region=x", "jobs=replog.objects:Queue[str]")
    assert not [name for kind, name in manifests if kind == "Secret"]


def test_a_backup_can_go_to_a_mounted_folder(tmp_path):
    manifests = render("--set=backup.to=/backups,extraVolumeMounts[0].name=nfs,extraVolumeMounts[0].mountPath=/backups")

    assert configuration(manifests, "db-replog-0", tmp_path).node.backup_to == "/backups"


def test_settings_restart_the_pods_and_scaling_does_not():
    def pod(*values):
        return render("--set=tls.existingSecretPrefix=nodes", *values)["StatefulSet", "db-replog"]["spec"]["template"]

    assert pod() == pod("--set=replicas=5") != pod("--set=config.process.log_level=debug")
    chosen = pod("--set=antiAffinity=hard,backup.existingSecret=s3,image.tag=20261224")["spec"]
    assert chosen["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert chosen["containers"][0]["envFrom"] == [{"secretRef": {"name": "s3"}}]
    assert chosen["containers"][0]["image"] == "localhost/replog:20261224"
    assert chosen["volumes"][-1]["projected"]["sources"][2]["secret"]["name"] == "nodes-2"


@pytest.mark.parametrize("stop", ["replicas=0", "replicas=5,maintenance=true"])
def test_a_stopped_cluster_cannot_shrink(stop, tmp_path):
    manifests = render("--set=replicas=5")
    assert "replicas=5" in helm("--set=replicas=2,maintenance=true", chart=installed(manifests, tmp_path)).stderr
    for _ in range(2):
        manifests = render(f"--set={stop}", chart=installed(manifests, tmp_path))

    chart = installed(manifests, tmp_path)

    assert "replicas=5" in helm("--set=replicas=2", chart=chart).stderr
    for size in (5, 7):
        assert render(f"--set=replicas={size}", chart=chart)["StatefulSet", "db-replog"]["spec"]["replicas"] == size


@pytest.mark.parametrize("deleted", [None, "StatefulSet", "ConfigMap"])
def test_scaling_down_always_removes_the_members_first(deleted, tmp_path):
    manifests = render("--set=replicas=5")
    manifests.pop((deleted, "db-replog"), None)

    job = render("--set=replicas=2", chart=installed(manifests, tmp_path))["Job", "db-replog-members"]

    assert job["spec"]["template"]["spec"]["containers"][0]["args"][0].startswith("replog member set")


FAKE_TOOLS = r"""
helm() { echo "helm $*"; }
kubectl() {
    case "$*;" in
        *$FAILING*) return 1 ;;
        get*) printf 'pod/replog-tools-%s\n' 0 1 2 3 4 ;;
        *) echo "kubectl $*" ;;
    esac
}
"""


@pytest.mark.parametrize(
    ("heading", "failing", "emptied"),
    [
        ("Recovering under Kubernetes", "nothing", "1234"),
        ("Recovering under Kubernetes", "replog recover", ""),
        ("Recovering under Kubernetes", "tools-2 -- replog reset", "1"),
        ("Restoring under Kubernetes", "nothing", "01234"),
        ("Restoring under Kubernetes", "backup restore", ""),
        ("Restoring under Kubernetes", "settings.toml;", "0"),  # after the dry run: the others keep the cluster
        ("Restoring under Kubernetes", "tools-2 -- replog reset", "01"),
    ],
)
def test_a_disaster_procedure_covers_every_node_and_stops_at_an_error(heading, failing, emptied):
    block = commands(DEPLOYMENT_REFERENCE, heading)
    environment = {**os.environ, "FAILING": failing}

    done = subprocess.run(["sh", "-c", FAKE_TOOLS + block], env=environment, capture_output=True, text=True, timeout=60)

    assert "".join(re.findall(r"tools-(\d) -- replog reset", done.stdout)) == emptied
    assert ("maintenance=false" in done.stdout) == (failing == "nothing")


@pytest.mark.parametrize(
    "survivor", ["1", "replog-1", "replog-tools-1", "pod/replog-tools-1", "pods/replog-tools-1", ""]
)
def test_a_recovery_never_resets_its_survivor(survivor):
    block = re.sub(
        r"survivor=\S+", f"survivor={survivor}", commands(DEPLOYMENT_REFERENCE, "Recovering under Kubernetes")
    )

    done = subprocess.run(
        ["sh", "-c", f"FAILING=nothing\n{FAKE_TOOLS}{block}"], capture_output=True, text=True, timeout=60
    )

    assert "".join(re.findall(r"tools-(\d) -- replog reset", done.stdout)) == ("0234" if survivor == "1" else "")


@pytest.mark.parametrize("heading", ["Recovering under Kubernetes", "Restoring under Kubernetes"])
def test_a_disaster_procedure_selects_one_cluster_of_a_release(heading):
    script = f"FAILING=nothing\n{FAKE_TOOLS}{commands(DEPLOYMENT_REFERENCE, heading)}"

    trace = subprocess.run(["sh", "-xc", script], capture_output=True, text=True, timeout=60).stderr

    used = {frozenset(re.findall(r"([^,]+)=", selector)) for selector in re.findall(r" -l (\S+)", trace)}
    assert used == {frozenset(render()["StatefulSet", "db-replog"]["spec"]["selector"]["matchLabels"])}


def test_a_maintenance_pod_has_a_data_directory_even_on_a_new_volume(tmp_path):
    (container,) = render("--set=maintenance=true")["Pod", "db-replog-tools-0"]["spec"]["containers"]
    command = [part.replace("sleep infinity", "true") for part in container["command"]]

    for _ in range(2):
        subprocess.run(command, env={**os.environ, "REPLOG_DATA_DIR": str(tmp_path / "data")}, check=True, timeout=5)

    assert (tmp_path / "data").stat().st_mode & 0o777 == 0o700


def test_the_optional_values_reach_the_manifests():
    digest = "sha256:" + "ab" * 32
    manifests = render(
        f"--set=image.digest={digest},ipFamily=IPv6,maintenance=true,tls.existingSecretPrefix=nodes",
        "--set=service.type=LoadBalancer,service.port=2379,service.annotations.lb=internal,service.labels.team=a",
        '--set-json=extraVolumes=[{"name": "app", "emptyDir": {}}]',
        '--set-json=extraVolumeMounts=[{"name": "app", "mountPath": "/opt/app"}]',
        '--set-json=topologySpreadConstraints=[{"maxSkew": 1, "topologyKey": "zone"}]',
    )

    nodes, service = manifests["StatefulSet", "db-replog"]["spec"], manifests["Service", "db-replog"]
    assert nodes["replicas"] == 0
    for pod in (nodes["template"]["spec"], manifests["Pod", "db-replog-tools-2"]["spec"]):
        assert pod["containers"][0]["image"] == f"localhost/replog:{__version__}@{digest}"
        assert {"name": "app", "emptyDir": {}} in pod["volumes"]
        assert {"name": "app", "mountPath": "/opt/app"} in pod["containers"][0]["volumeMounts"]
    pod = nodes["template"]["spec"]
    assert pod["topologySpreadConstraints"][0]["labelSelector"] == nodes["selector"]
    assert {"name": "REPLOG_BIND_ADDRESS", "value": "[::]:7000"} in pod["containers"][0]["env"]
    assert service["spec"]["ipFamilies"] == manifests["Service", "db-replog-headless"]["spec"]["ipFamilies"] == ["IPv6"]
    assert (service["spec"]["type"], service["spec"]["ports"][0]["port"]) == ("LoadBalancer", 2379)
    assert (service["metadata"]["annotations"], service["metadata"]["labels"]["team"]) == ({"lb": "internal"}, "a")


@pytest.mark.parametrize("maintenance", ["false", "true"])
def test_every_pod_has_the_labels_and_only_nodes_are_selected(maintenance):
    manifests = render(
        f"--set=maintenance={maintenance},tls.existingSecretPrefix=nodes,podLabels.mesh=no,podAnnotations.inject=no"
    )

    selector = manifests["Service", "db-replog"]["spec"]["selector"]
    pods = {key: each["spec"].get("template", each) for key, each in manifests.items() if key[0] in KINDS_WITH_PODS}
    assert len(pods) >= 3
    for (kind, _), pod in pods.items():
        labels = pod["metadata"]["labels"]
        assert (labels["mesh"], pod["metadata"]["annotations"]["inject"]) == ("no", "no")
        assert (selector.items() <= labels.items()) == (kind == "StatefulSet")


def test_two_subcharts_of_one_release_share_nothing(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/replog")
    copies = [{"name": "replog", "version": ">0.0.0-0", "alias": name, "condition": f"{name}.enabled"} for name in "ab"]
    chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": copies}
    values = {name: {"enabled": True, "nameOverride": name, "image": {"repository": "r"}} for name in "ab"}
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(chart))
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values))

    manifests = render(chart=tmp_path)

    first, second = (each["spec"]["selector"] for (kind, _), each in manifests.items() if kind == "StatefulSet")
    assert first != second


def test_the_values_of_an_earlier_release_give_the_same_pods(tmp_path):
    """`helm upgrade --reuse-values` renders the new templates with the old defaults."""
    earlier = earlier_chart(tmp_path)
    shutil.copytree(CHART, tmp_path / "new")
    shutil.copy(earlier / "values.yaml", tmp_path / "new")

    old, new = (
        render("--set=image.tag=old", chart=each)["StatefulSet", "db-replog"]["spec"]
        for each in (earlier, tmp_path / "new")
    )

    assert new == old


def certificates(manifests, file):
    content = manifests["Secret", "db-replog-tls-0"]["data"][file]
    return x509.load_pem_x509_certificates(base64.b64decode(content))


def trusts(one, other):
    return any(has_signed(ca, *certificates(other, "tls.crt")) for ca in certificates(one, "ca.crt"))


def test_consecutive_steps_of_a_ca_rotation_trust_each_other(tmp_path):
    def take(step, manifests, run=render):
        return run(f"--set=replicas=1,tls.caRotation={step}", chart=installed(manifests, tmp_path))

    first = before = render("--set=replicas=1")
    assert take("done", take("trust", first)) == first
    for step, forbidden in (("trust", None), ("sign", "trust"), ("done", "sign")):
        after = take(step, before)
        assert trusts(before, after)
        assert trusts(after, before)
        assert take(step, after) == after
        if forbidden:
            assert "the order is trust, sign, done" in take(forbidden, after, helm).stderr
        before = after

    assert not trusts(after, first)
    assert first["Secret", "db-replog-ca"]["data"]["tls.key"] not in str(after)


@pytest.mark.parametrize(
    "also_deleted", [(), [("Secret", "db-replog-tls-0")], [("StatefulSet", "db-replog")]], ids=["CA", "all", "orphans"]
)
def test_a_deleted_ca_is_not_replaced_while_nodes_use_it(also_deleted, tmp_path):
    manifests = render("--set=replicas=1")
    for key in (("Secret", "db-replog-ca"), *also_deleted):
        del manifests[key]

    assert "db-replog-ca is missing" in helm(chart=installed(manifests, tmp_path)).stderr


def test_a_release_with_its_own_certificates_can_switch_to_generated_ones(tmp_path):
    chart = installed(render("--set=tls.existingSecretPrefix=nodes"), tmp_path)

    assert ("Secret", "db-replog-ca") in render("--set=replicas=1", chart=chart)


def test_a_rollback_keeps_trusting_the_signing_ca_and_trusts_no_further_one(tmp_path):
    revisions = {"before": (last := render("--set=replicas=0"))}
    for step in ("trust", "sign", "done"):
        revisions[step] = last = render(f"--set=replicas=0,tls.caRotation={step}", chart=installed(last, tmp_path))

    def is_allowed(live, target):
        pod = revisions[target]["Job", "db-replog-ca-check"]["spec"]["template"]["spec"]
        (mount := tmp_path / f"{live}-{target}").mkdir()
        for item in pod["volumes"][0]["secret"]["items"] if live in revisions else ():
            content = base64.b64decode(revisions[live]["Secret", "db-replog-ca"]["data"][item["key"]])
            assert b"PRIVATE KEY" not in content
            (mount / item["path"]).write_bytes(content)
        command = pod["containers"][0]["command"] + pod["containers"][0]["args"]
        return subprocess.run(command, cwd=mount, capture_output=True, timeout=60).returncode == 0

    assert {live: [each for each in revisions if is_allowed(live, each)] for live in (*revisions, "deleted")} == {
        "before": ["before"],
        "trust": ["before", "trust", "sign"],
        "sign": ["trust", "sign", "done"],
        "done": ["done"],
        "deleted": list(revisions),
    }


def test_a_chart_version_with_build_metadata_gives_valid_labels(tmp_path):
    """Flux appends the revision of the source."""
    path = shutil.copytree(CHART, tmp_path / "replog") / "Chart.yaml"
    path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | {"version": "1.2.3+" + "a." * 32 + "b"}))

    for each in render("--set=replicas=1", chart=path.parent).values():
        for value in each["metadata"]["labels"].values():
            assert re.fullmatch(r"[a-zA-Z0-9]([-\w.]{0,61}[a-zA-Z0-9])?", value)


def test_each_generated_certificate_has_one_identity(tmp_path):
    manifests = render("--set=replicas=1,tls.clients.prometheus=monitor")

    for secret, expected in (("tls-0", ("node", "db-replog-0")), ("client-prometheus", ("client", "prometheus"))):
        for name, content in manifests["Secret", f"db-replog-{secret}"]["data"].items():
            (tmp_path / name).write_bytes(base64.b64decode(content))
        found = describe(CertificateFiles.in_directory(str(tmp_path)))
        assert (found.identity.kind, found.identity.name, found.problems) == (*expected, ())


def test_an_ip_address_among_the_extra_hosts_is_certified_as_one(tmp_path):
    values = "--set=replicas=1,tls.extraHosts={192.0.2.1,2001:db8::1,192.0.2.1.example},tls.clients.app=writer"
    earlier = render(values, chart=earlier_chart(tmp_path, "ef75da4a"))  # certified them as DNS names

    manifests = render(values, chart=installed(earlier, tmp_path))

    assert manifests["Secret", "db-replog-client-app"]["data"] == earlier["Secret", "db-replog-client-app"]["data"]
    pem = base64.b64decode(manifests["Secret", "db-replog-tls-0"]["data"]["tls.crt"])
    names = x509.load_pem_x509_certificate(pem).extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [str(each) for each in names.get_values_for_type(x509.IPAddress)] == ["192.0.2.1", "2001:db8::1"]
    assert "192.0.2.1.example" in names.get_values_for_type(x509.DNSName)


def test_an_empty_map_or_list_may_be_null():
    def nulls(values, prefix=""):
        for key, value in values.items():
            if value in ({}, []):
                yield f"--set={prefix}{key}=null"
            elif isinstance(value, dict):
                yield from nulls(value, f"{prefix}{key}.")

    usual, cleared = render(), render(*nulls(yaml.safe_load((CHART / "values.yaml").read_text())))

    assert cleared.keys() == usual.keys()
    before, after = (each["StatefulSet", "db-replog"]["spec"]["template"]["metadata"] for each in (usual, cleared))
    assert after == before


def test_the_pod_monitor_selects_the_nodes_and_has_the_certificate_and_job_that_it_needs():
    manifests = render(
        "--set=fullnameOverride=db,tls.clients.prometheus=monitor,podMonitor.enabled=true,podMonitor.labels.release=kps"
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
        ("replicas=-1", "/replicas"),
        ("image.digest=abc", "/image/digest"),
        ("config.node.expected_size=1", "is set by the chart"),
        ("replicas=8", "/replicas"),
        ("image.repository=", "image.repository is required"),
        ("persistence.size=8GB", "/persistence/size"),
        ("tls.clients.app=owner", "/tls/clients/app"),
        ("tls.clients.app=writer,tls.existingSecretPrefix=nodes", "use your own CA"),
        ("tls.caRotation=trust,tls.existingSecretPrefix=nodes", "rotate your own CA"),
        ("podMonitor.enabled=true", "set tls.clients.prometheus=monitor"),
        ("backup.to=/backups", "/backup/to"),
        ("config.node.Data-Dir=/data", "config.node.Data-Dir is set by the chart"),
        ("fullnameOverride=" + "a" * 53, "at most 52 characters"),
    ],
)
def test_a_wrong_value_is_named(value, cause):
    done = helm(f"--set={value}")

    assert done.returncode
    assert cause in done.stderr


def test_the_port_and_the_settings_of_a_service_reach_its_nodes(tmp_path):
    def exposed(manifests):
        (container,) = manifests["StatefulSet", "db-replog"]["spec"]["template"]["spec"]["containers"]
        address = [each["value"] for each in container["env"] if each["name"] == "REPLOG_SERVICE_BIND_ADDRESS"]
        return manifests["Service", "db-replog"]["spec"]["ports"][1:], container["ports"][1:], address

    manifests = render("--set=service.ownPort=6379,service.ownNodePort=30379,config.app.data_dir=mine")

    assert exposed(manifests) == (
        [{"name": "own", "port": 6379, "targetPort": "own", "nodePort": 30379}],
        [{"name": "own", "containerPort": 7100}],
        ["0.0.0.0:7100"],
    )
    assert configuration(manifests, "db-replog-0", tmp_path).node.app_settings == {"data_dir": "mine"}
    assert exposed(render()) == exposed(render("--set=service=null")) == ([], [], [])
    assert "must differ" in helm("--set=service.ownPort=7000").stderr
