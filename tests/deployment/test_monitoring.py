"""The alerts and the dashboard in `cluster/monitoring`, with a real Prometheus."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
import yaml

from replog.errors import CommandFailed
from replog.events import EventLogService
from replog.kv.commands import encode_get, encode_put
from replog.server.local_files import free_ports
from tests.deployment.support import eventually
from tests.deployment.test_chart import CHART, render

ROOT = Path(__file__).parents[2]
MONITORING = ROOT / "cluster" / "monitoring"
(GROUP,) = yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"]
RULES = GROUP["rules"]
PANELS = json.loads((MONITORING / "grafana" / "replog.json").read_text())["panels"]
ETCD_QUERIES = [
    "sum(etcd_server_has_leader) == 3",
    "etcd_server_leader_changes_seen_total > 0",
    "etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0",
    "histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[1m]))",
    "rate(etcd_network_peer_sent_bytes_total[1m]) * rate(etcd_network_peer_received_bytes_total[1m]) > 0",
    'rate(grpc_server_handled_total{grpc_type="unary", grpc_code="Unavailable"}[1m])',
]
"""Queries of the kinds in etcd's monitoring mixin."""
needs_prometheus = pytest.mark.skipif(
    not (shutil.which("prometheus") and shutil.which("promtool")), reason="prometheus or promtool is not installed"
)


def test_every_alert_has_a_runbook_entry_and_a_unit_test():
    names = [rule["alert"] for rule in RULES]
    tests = yaml.safe_load((MONITORING / "alerts_test.yml").read_text())["tests"]

    assert re.findall(r"(?m)^### (Replog\w+)$", (ROOT / "docs" / "monitoring.md").read_text()) == names
    assert [rule["annotations"]["runbook"] for rule in RULES] == [
        f"docs/monitoring.md#{each.lower()}" for each in names
    ]
    assert [each["alertname"] for test in tests for each in test["alert_rule_test"] if "exp_alerts" in each] == names


def test_the_queries_about_the_event_log_name_its_metrics():
    queries = json.dumps([PANELS, [rule["expr"] for rule in RULES]])

    assert (
        set()
        < set(re.findall(r"replog_events_\w+", queries))
        < {each.name for each in EventLogService().state_metrics()}
    )


def test_compose_mounts_every_file_that_prometheus_and_grafana_need():
    services = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]
    sources = [volume.split(":")[0] for name in ("prometheus", "grafana") for volume in services[name]["volumes"]]
    files = {path for path in MONITORING.rglob("*.*") if path.name != "alerts_test.yml"}

    assert {ROOT / source for source in sources if source.startswith("./")} == files


@pytest.mark.long
@needs_prometheus
def test_the_rules_pass_their_unit_tests():
    run_rule_tests(MONITORING)


def run_rule_tests(directory):
    command = ["promtool", "test", "rules", "alerts_test.yml"]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120)

    assert done.returncode == 0, done.stdout + done.stderr


def test_the_chart_has_the_same_alerts():
    copy = CHART / "files" / "alerts.yml"

    assert copy.read_text() == (MONITORING / "alerts.yml").read_text(), f"copy alerts.yml to {copy}"


@pytest.mark.long
@needs_prometheus
def test_the_rules_of_a_release_know_its_size_and_ignore_other_releases(tmp_path):
    manifests = render(
        "--set=replicas=5,podMonitor.enabled=true,prometheusRule.enabled=true,tls.clients.prometheus=monitor"
    )
    (tmp_path / "rules.yml").write_text(yaml.safe_dump(manifests["PrometheusRule", "db-replog"]["spec"]))
    (endpoint,) = manifests["PodMonitor", "db-replog"]["spec"]["podMetricsEndpoints"]
    (job,) = (each["replacement"] for each in endpoint["relabelings"] if each["targetLabel"] == "job")

    def case(scraped, alert, **values):
        series = [{"series": f'{name}{{job="{scraped}"}}', "values": f"{value}x20"} for name, value in values.items()]
        expected = [{"labels": f'{{alertname="{alert}", job="{job}"}}', "value": 1}]
        check = {"expr": "count by (alertname, job) (ALERTS)", "eval_time": "20m", "exp_samples": expected}
        return {"interval": "1m", "input_series": series, "promql_expr_test": [check]}

    tests = [
        case("replog/other", "ReplogClusterAbsent", up=0, replog_ready=0),
        case(job, "ReplogTooFewVoters", up=1, replog_voters=3),
    ]
    (tmp_path / "alerts_test.yml").write_text(yaml.safe_dump({"rule_files": ["rules.yml"], "tests": tests}))
    run_rule_tests(tmp_path)


@contextmanager
def prometheus(directory, cluster):
    """Scrape `cluster` as Compose does, but more often. Yields a query function."""
    config = yaml.safe_load((MONITORING / "prometheus.yml").read_text())
    config["global"] = {"scrape_interval": "2s", "evaluation_interval": "1s"}
    (job,) = config["scrape_configs"]
    job.pop("dns_sd_configs", None)
    job["static_configs"] = [{"targets": cluster.addresses}]
    files = cluster.certificate_files
    job["tls_config"] = {"ca_file": files.authority, "cert_file": files.certificate, "key_file": files.key}
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    # The others keep their duration, or a busy machine would trigger them.
    quick = {"ReplogNodeDown", "ReplogClusterDown", "ReplogNoLeader"}
    rules = [rule | {"for": "2s"} if rule["alert"] in quick else rule for rule in RULES]
    (directory / "alerts.yml").write_text(yaml.safe_dump({"groups": [GROUP | {"rules": rules}]}))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def query(expression):
        url = f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        try:
            with opener.open(url, timeout=60) as response:
                return json.load(response)["data"]["result"]
        except urllib.error.HTTPError as error:
            with error:
                if error.code != 503:  # it is starting
                    pytest.fail(f"{expression}: {error.read()}")
        except urllib.error.URLError:
            assert process.poll() is None, "Prometheus has ended"
        return []

    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={address}"]
    with subprocess.Popen(["prometheus", *options, "--log.level=warn"], cwd=directory) as process:
        try:
            yield query
        finally:
            process.kill()


@pytest.mark.long
@needs_prometheus
async def test_every_query_has_data_and_stopping_nodes_fires_the_right_alerts(make_cluster, tmp_path):
    cluster = make_cluster(secure=True, node={"backup_to": str(tmp_path / "backups")})
    for name in cluster.nodes:
        with open(cluster.node(name).config_path, "a") as file:
            file.write("[etcd]\netcd_metrics = true\n")
    cluster.start_all()
    await cluster.wait_leader()
    variables = {"$job": "replog", "$instance": ".*", "$__rate_interval": "30s"}
    queries = [
        re.sub(r"\$\w+", lambda name: variables[name[0]], target["expr"])
        for panel in PANELS
        for target in panel.get("targets", ())
    ]
    queries += set(re.findall(r"\breplog_\w+", " ".join(rule["expr"] for rule in RULES)))
    queries = [each for each in queries if "replog_events_" not in each] + ETCD_QUERIES  # this is a key-value store

    with prometheus(tmp_path, cluster) as query:

        def firing():
            found = [each["metric"] for each in query('ALERTS{alertstate="firing"}')]
            return {(labels["alertname"], labels.get("instance")) for labels in found}

        async def expect(*alerts):
            with suppress(TimeoutError):
                await eventually(lambda: firing() == {*alerts})
                return
            assert firing() == {*alerts}

        async def have_data():
            await client.propose(encode_put(b"key", b"value"))
            await client.query(encode_get(b"key"))
            with suppress(CommandFailed):
                await client.propose(b"\xff invalid")
            queries[:] = [each for each in queries if all(one["value"][1] == "NaN" for one in query(each))]
            return not queries

        async with cluster.client() as client:
            with suppress(TimeoutError):
                await eventually(have_data)
        assert queries == []
        for rule in RULES:
            query(rule["expr"])
        await expect()

        await cluster.disconnect()
        first, second, third = cluster.addresses
        cluster.stop("n1")
        await expect(("ReplogNodeDown", first))
        cluster.kill("n2")
        down = {("ReplogNodeDown", first), ("ReplogNodeDown", second)}
        await expect(*down, ("ReplogNoLeader", third))
        await eventually(lambda: query("max(replog_ready) == 0"))
        cluster.start_all()
        await expect()
