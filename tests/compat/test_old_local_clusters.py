"""`replog up` opens a local cluster that ``python -m cluster up`` created."""

import contextlib
import json
import subprocess
import sys
import time
import tomllib
from pathlib import Path

import pytest

from replog.server.config_file import load
from replog.server.local import LocalCluster
from replog.server.local_files import free_ports
from replog.server.local_upgrade import upgrade_files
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
    assert upgrade_files(cluster, insecure=insecure)
    assert not upgrade_files(cluster, insecure=not insecure)

    text = (tmp_path / "n1/node.toml").read_text()
    document = tomllib.loads(text)
    assert "# kept" in text
    assert load(str(tmp_path / "n1/node.toml"), {}).node.bind_address == old_node["address"]
    assert ("insecure" in document["process"]) == insecure
    assert ("certificates" in document["node"]) == (cluster.certificate_files is not None) == (not insecure)


def replog(*arguments, **options):
    command = [sys.executable, "-m", "replog_program", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, **options)


@contextlib.contextmanager
def running(node, *arguments):
    """Run a command that starts `node`. Yields a list that gets its standard error."""
    errors = []
    with subprocess.Popen(
        [sys.executable, "-m", "replog_program", *arguments],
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


def test_a_directory_that_has_chosen_only_loses_its_http_address(tmp_path, old_node):
    path = tmp_path / "n1/node.toml"
    path.write_text(chosen := path.read_text() + "insecure = true\n")

    (change,) = upgrade_files(LocalCluster.open(str(tmp_path)), insecure=False)

    assert "http_address" in change
    assert path.read_text() == chosen.replace(f'http_address = "{old_node["http_address"]}"\n', "")


@pytest.mark.long
def test_up_runs_an_old_directory(tmp_path, old_node):
    with running(old_node, "up", "--nodes", "1", "--dir", str(tmp_path)) as errors:
        done = replog("kv", "put", "a", "1", "--timeout", "60", "--dir", str(tmp_path))
        assert done.returncode == 0, done.stderr
    assert "had no certificates" in errors[0]
