"""``python -m cluster`` with the commands, flags and files of the first release."""

import contextlib
import json
import os
import subprocess
import sys
import time
import tomllib
from pathlib import Path

import pytest

from replog.compat.local_cluster import choose_transport_security
from replog.server.local import LocalCluster
from replog.server.local_files import free_ports
from tests import ROOT

NODE_FILE = """\
[cluster]
cluster_id = "local"

[cluster.initial_members]
"n1" = "{address}"

[node]
# kept
node_id = "n1"
data_dir = "{directory}/data"
bind_address = "{address}"
http_address = "{http_address}"

[process]
ready_file = "{directory}/node.json"
stop_with_stdin = true
"""


@pytest.fixture
def old_node(tmp_path):
    """The files that ``python -m cluster up --nodes 1`` wrote in `tmp_path`."""
    address, http_address = (f"127.0.0.1:{port}" for port in free_ports(2))
    node = {"node_id": "n1", "address": address, "http_address": http_address, "directory": str(tmp_path / "n1")}
    (tmp_path / "n1").mkdir(0o700)
    files = {
        "n1/node.toml": NODE_FILE.format(**node),
        "cluster.json": json.dumps({"cluster_id": "local", "nodes": [node]}),
    }
    for name, text in files.items():
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_text(text)
    return node


@pytest.mark.parametrize("insecure", [False, True])
def test_an_old_directory_gets_certificates_unless_plain_text_is_requested(tmp_path, old_node, insecure):
    cluster = LocalCluster.open(str(tmp_path))
    assert choose_transport_security(cluster, insecure=insecure)
    assert not choose_transport_security(cluster, insecure=not insecure)

    text = (tmp_path / "n1/node.toml").read_text()
    document = tomllib.loads(text)
    assert "# kept" in text
    assert document["node"]["http_address"] == old_node["http_address"]
    assert ("insecure" in document["process"]) == insecure
    assert ("certificates" in document["node"]) == (cluster.certificate_files is not None) == (not insecure)


def cluster(*arguments, **options):
    command = [sys.executable, "-m", "cluster", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, **options)


@contextlib.contextmanager
def running(node, *arguments):
    """Run a command that starts `node`. Yields a list that gets its standard error."""
    errors = []
    with subprocess.Popen(
        [sys.executable, "-m", "cluster", *arguments],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            while not Path(node["directory"], "node.json").exists():
                assert process.poll() is None, process.stderr.read()
                time.sleep(0.05)
            yield errors
        finally:
            process.terminate()
            errors.append(process.communicate()[1])


@pytest.mark.long
def test_the_key_value_commands_print_what_they_did(tmp_path, old_node):
    def printed(*arguments, code=0):
        done = cluster(*arguments, "--dir", str(tmp_path))
        assert done.returncode == code, done.stderr
        assert f"`python -m cluster {arguments[0]}` is deprecated: use `replog " in done.stderr
        return done.stdout

    with running(old_node, "up", "--nodes", "1", "--dir", str(tmp_path)) as errors:
        revision = json.loads(printed("put", "a", "1", "--json", "--timeout", "60"))["revision"]
        assert printed("cas", "b", "2", "--absent") == f"revision {revision + 1}\n"
        assert printed("get", "a", "--consistency", "stale") == "1\n"
        assert printed("scan", "--limit", "1") == f"a\t{revision}\t1\n"
        assert printed("delete", "a") == f"removed revision {revision}\n"
        assert json.loads(printed("delete", "a", "--json", code=1)) == {"removed_revision": None}
        (row,) = json.loads(printed("status", "--json"))
        assert (row["address"], row["role"], row["founding"]) == (old_node["address"], "leader", "")
    assert "had no certificates" in errors[0]


@pytest.mark.long
def test_node_needs_a_choice_of_security_and_then_runs_an_old_config_file(tmp_path, old_node):
    config = str(tmp_path / "n1/node.toml")
    refused = cluster("node", "--config", config)
    assert refused.returncode == 2
    assert "--insecure" in refused.stderr

    with running(old_node, "node", "--config", config, "--insecure") as errors:
        assert json.loads((tmp_path / "n1/node.json").read_text())["http_address"] == old_node["http_address"]
        assert cluster("put", "a", "1", "-e", old_node["address"], "--timeout", "60").returncode == 0
        environment = {**os.environ, "REPLOG_BIND_ADDRESS": old_node["address"]}
        subprocess.run([sys.executable, "-m", "cluster.healthcheck"], cwd=ROOT, env=environment, check=True)
    assert "use `replog serve`" in errors[0]
    assert "http_address (REPLOG_HTTP_ADDRESS) is deprecated: use bind_address" in errors[0]
