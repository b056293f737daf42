"""SIGHUP, JSON logs and trace export of a real `replog serve`."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import re
import signal
import subprocess
import sys
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from replog.errors import ConfigError
from replog.server.config_file import load
from replog.server.logs import _Json
from replog.server.process import check
from replog.server.traces import exporting_traces
from replog.tracing import spans
from tests.deployment.support import eventually

MINIMAL = {"REPLOG_NODE_ID": "n1", "REPLOG_DATA_DIR": "data", "REPLOG_INSECURE": "true"}


def fetch(local, path, body=None, **headers):
    request = urllib.request.Request(f"http://{local.address}{path}", body, headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
        return response.read().decode()


async def reload(cluster, name, text, words):
    """Write the file, send SIGHUP, and return the new log once it has `words`."""
    local = cluster.node(name)
    seen = len(Path(local.log_path).read_text())
    Path(local.config_path).write_text(text)
    cluster.process(name).send_signal(signal.SIGHUP)
    return await eventually(lambda: words in (news := Path(local.log_path).read_text()[seen:]) and news)


@pytest.mark.long
async def test_sighup_applies_what_it_can_names_the_rest_and_ignores_a_broken_file(make_cluster):
    cluster = make_cluster(count=1)
    cluster.start_all()
    await cluster.wait_serving()
    local = cluster.node("n1")
    original = Path(local.config_path).read_text()
    edited = original.replace("[process]", '[process]\nlog_format = "JSON"').replace("tick_ms = 20", "tick_ms = 25")

    news = await reload(cluster, "n1", edited + '[etcd]\nquota_bytes = "1 KiB"\n[app]\nregion = "eu"\n', "restart")

    records = map(json.loads, news[news.index('{"time"') :].splitlines())  # text lines may precede the reload
    assert [(each["level"], each["message"]) for each in records if re.search("reload|restart", each["message"])] == [
        ("info", "reloaded the configuration: process.log_format = json, etcd.quota_bytes = 1024"),
        ("warning", "these changes need a restart: cluster.tick_ms, app.region"),
    ]
    assert "replog_kv_quota_bytes 1024.0" in fetch(local, "/metrics")

    for broken in ("[etcd]\nquota_bytes = 5\noperations_max = 0\n", "[etcd\n"):
        news = await reload(cluster, "n1", original + broken, "nothing was changed")
        assert [json.loads(line)["level"] for line in news.splitlines() if "nothing was changed" in line] == ["error"]
        assert "replog_kv_quota_bytes 1024.0" in fetch(local, "/metrics")

    assert "restart" not in await reload(cluster, "n1", original, "INFO n1: reloaded")
    await cluster.disconnect()
    assert cluster.stop_all() == {"n1": 0}


@pytest.mark.long
async def test_sighup_keeps_the_log_handlers_of_the_application(make_cluster, tmp_path, monkeypatch):
    own_log = tmp_path / "own.log"
    (tmp_path / "logging_app.py").write_text(
        "import logging\nfrom replog.kv import KeyValueStore\n"
        f"logging.root.addHandler(logging.FileHandler({str(own_log)!r}))\n"
    )
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    cluster = make_cluster(count=1, process={"app": "logging_app:KeyValueStore"})
    cluster.start_all()
    await cluster.wait_serving()
    await cluster.disconnect()

    await reload(cluster, "n1", Path(cluster.node("n1").config_path).read_text(), "reloaded")

    assert cluster.stop_all() == {"n1": 0}
    assert "reloaded" in own_log.read_text()


@pytest.mark.long
def test_sighup_during_the_imports_reloads_once_the_node_runs(tmp_path):
    program = """
import os, signal, sys, replog_program
def hang_up(event, arguments):
    if event == "import" and arguments[0] == "replog.cli.main":
        os.kill(os.getpid(), signal.SIGHUP)
sys.addaudithook(hang_up)
replog_program.main()
"""
    command = [sys.executable, "-c", program, "serve"]
    with subprocess.Popen(command, cwd=tmp_path, env=os.environ | MINIMAL, stderr=subprocess.PIPE, text=True) as node:
        try:
            assert any("reloaded the configuration" in line for line in node.stderr)
        finally:
            node.kill()


@pytest.mark.long
async def test_sighup_moves_leadership_to_a_new_priority(make_cluster):
    cluster = make_cluster()
    cluster.start_all()
    leader = await cluster.wait_leader()
    other = next(name for name in cluster.nodes if name != leader)
    text = Path(cluster.node(other).config_path).read_text().replace("[node]", "[node]\nleader_priority = 5")

    await reload(cluster, other, text, "node.leader_priority = 5")

    async def leads():
        return await cluster.wait_leader() == other

    await eventually(leads)
    await cluster.disconnect()


@pytest.fixture
def collector(monkeypatch):
    """Its URL, and the path, resource attributes and span of everything that it receives."""
    received = []

    class Collector(BaseHTTPRequestHandler):
        def do_POST(self):
            export = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["content-length"])))
            for each in export.resource_spans:
                resource = {pair.key: pair.value.string_value for pair in each.resource.attributes}
                received.extend((self.path, resource, span) for scope in each.scope_spans for span in scope.spans)
            self.send_response(200)
            self.end_headers()

    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with HTTPServer(("127.0.0.1", 0), Collector) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", received
        server.shutdown()


@pytest.mark.long
async def test_a_node_exports_the_spans_of_a_sampled_caller_before_it_stops(make_cluster, collector):
    endpoint, received = collector
    cluster = make_cluster(count=1, process={"otlp_endpoint": endpoint, "trace_sample_percent": 0})
    cluster.start_all()
    await cluster.wait_serving()
    await cluster.disconnect()
    for parent in (f"00-{'a' * 32}-{'1' * 16}-01", f"00-{'b' * 32}-{'1' * 16}-00", ""):
        fetch(cluster.node("n1"), "/v3/kv/put", b'{"key": "aw=="}', traceparent=parent)
    assert await asyncio.to_thread(cluster.stop_all) == {"n1": 0}

    assert [(path, span.trace_id.hex(), span.name) for path, _, span in received] == [
        ("/v1/traces", "a" * 32, name) for name in ("commit", "apply", "etcdserverpb.KV/Put")
    ]


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, [("replog", "n1")]),
        ({"SERVICE_NAME": "orders"}, [("orders", "n1")]),
        ({"RESOURCE_ATTRIBUTES": "service.name=a,service.instance.id=b"}, [("a", "b")]),
        ({"TRACES_SAMPLER": "always_off"}, []),
        ({"SDK_DISABLED": "TRUE"}, []),
        ({"TRACES_EXPORTER": "none"}, []),
        ({"EXPORTER_OTLP_PROTOCOL": "grpc"}, []),
        ({"BSP_MAX_QUEUE_SIZE": "-1"}, []),
    ],
)
def test_the_standard_variables_configure_the_export(collector, monkeypatch, variables, expected):
    endpoint, received = collector
    common = {"EXPORTER_OTLP_ENDPOINT": endpoint, "EXPORTER_OTLP_TIMEOUT": "60", "TRACES_SAMPLER": "always_on"}
    for name, value in (common | variables).items():
        monkeypatch.setenv(f"OTEL_{name}", value)

    with exporting_traces(load(None, MINIMAL)):
        if spans.active is not None:
            spans.active.client_span("propose").end()

    assert [(each["service.name"], each["service.instance.id"]) for _, each, _ in received] == expected


def test_a_json_record_is_one_line_whatever_it_contains():
    error = ValueError("first\nsecond")
    record = logging.LogRecord("app", logging.ERROR, "", 0, "n1: %s", ('"\n\x1b[2J\udc80',), (ValueError, error, None))

    line = _Json(load(None, MINIMAL)).format(record)

    assert line.isascii()
    assert line.isprintable()
    fields = json.loads(line)
    assert list(fields) == ["time", "level", "logger", "cluster_id", "node_id", "message", "exception"]
    assert fields["message"].isprintable()
    assert fields["exception"] == "ValueError: first\nsecond"


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("LOG_FORMAT", "xml"),
        ("OTLP_ENDPOINT", "localhost:4318"),
        ("OTLP_ENDPOINT", "grpc://localhost:4317"),
        ("OTLP_ENDPOINT", "http://localhost:port"),
        ("TRACE_SAMPLE_PERCENT", "101%"),
    ],
)
def test_a_wrong_setting_is_named(name, value):
    with pytest.raises(ConfigError, match=f"REPLOG_{name}"):
        load(None, {**MINIMAL, f"REPLOG_{name}": value})


def test_traces_without_their_packages_are_refused(monkeypatch):
    monkeypatch.setitem(sys.modules, "opentelemetry.exporter.otlp.proto.http", None)

    with pytest.raises(ConfigError, match=r"otlp_endpoint.*replog\[otel\]"):
        check(load(None, {**MINIMAL, "REPLOG_OTLP_ENDPOINT": "http://127.0.0.1:1"}))
