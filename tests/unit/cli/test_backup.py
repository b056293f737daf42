"""`replog backup create`, `list` and `verify`."""

import json
import os
import shutil

import pytest

from replog import ClusterConfig, NodeConfig, blocking
from replog.server.local_files import free_ports
from tests.compat.test_backup_format import FIXTURE, POINTS
from tests.unit.replica.harness import Register


def test_create_uses_a_node_that_answers_and_never_overwrites(replog, tmp_path):
    address, down = (f"127.0.0.1:{port}" for port in free_ports(2))
    config = NodeConfig(node_id="n1", data_dir=tmp_path / "n1", bind_address=address, preallocate=False, insecure=True)
    create = ("backup", "create", tmp_path / "b.rbk", "--endpoints", f"{down},{address}")
    with blocking.Node(ClusterConfig(initial_members={"n1": address}), config, Register()) as node:
        node.propose(b"command")
        index = node.applied_index
        created, again = replog(*create, "--json"), replog(*create)
        embedded = node.create_backup(tmp_path / "embedded.rbk")
    stopped = replog("backup", "create", tmp_path / "c.rbk", "--endpoints", address)

    assert created.code == 0
    assert min(json.loads(created.out)["index"], embedded.ranges[-1].last_index) >= index
    assert created.err.startswith("100%, ")
    assert (again.code, "does not exist yet" in again.err) == (2, True)
    assert (stopped.code, address in stopped.err) == (1, True)
    assert not (tmp_path / "c.rbk").exists()


@pytest.mark.parametrize("command", ["list", "verify"])
def test_the_ranges_of_all_backups_are_shown(replog, command):
    shown = replog("backup", command, FIXTURE / "continuous")

    assert (shown.code, shown.err) == (0, "")
    assert "continuous backup of cluster fixture (KeyValueStore)" in shown.out
    assert f"index 4 to {POINTS[-1]['index']} (2" in shown.out


def test_verify_names_each_defect_and_list_only_unreadable_manifests(replog, tmp_path):
    data = (FIXTURE / "single.rbk").read_bytes()
    shutil.copy(FIXTURE / "single.rbk", tmp_path / "good.rbk")
    (tmp_path / "cut.rbk").write_bytes(data[:-1])
    (tmp_path / "empty\x1b.rbk").touch()

    listed, verified = replog("backup", "list", tmp_path, "--json"), replog("backup", "verify", tmp_path, "--json")

    assert (listed.code, verified.code) == (1, 1)
    assert {json.loads(line)["name"] for line in listed.out.splitlines()} == {"good.rbk", "cut.rbk"}
    assert "empty\\x1b.rbk: the backup is truncated" in listed.err
    assert len(json.loads(verified.out)["defects"]) == 2


@pytest.mark.parametrize("command", ["list", "verify"])
def test_a_location_without_a_backup_is_an_error(replog, command, tmp_path):
    shown = replog("backup", command, tmp_path / "nothing")

    assert (shown.code, shown.out) == (1, "")
    assert "no backup found" in shown.err


def test_up_refuses_an_invalid_location_before_it_writes_anything(replog, tmp_path):
    refused = replog("up", "--dir", tmp_path / "cluster", "--backup-to", "gs://bucket")

    assert (refused.code, "--backup-to" in refused.err) == (2, True)
    assert not (tmp_path / "cluster").exists()


def test_a_dash_is_not_taken_for_a_file_name(replog):
    refused = replog("backup", "create", "-", "--endpoints", f"127.0.0.1:{free_ports(1)[0]}")

    assert (refused.code, "standard input and output" in refused.err) == (2, True)


@pytest.mark.parametrize("command", [("verify",), ("restore", "--dry-run")])
def test_a_pipe_is_not_reported_as_a_truncated_backup(replog, command, tmp_path):
    os.mkfifo(tmp_path / "pipe")

    refused = replog("backup", *command, tmp_path / "pipe")

    assert (refused.code, "not a regular file" in refused.err) == (1, True)


def test_an_unreadable_backup_says_how_to_restore_another(replog, tmp_path):
    shutil.copy(FIXTURE / "single.rbk", tmp_path / "good.rbk")
    (tmp_path / "bad.rbk").write_bytes(b"junk")

    refused = replog("backup", "restore", tmp_path, "--dry-run")

    assert (refused.code, "bad.rbk" in refused.err, f"such as {tmp_path}/good.rbk" in refused.err) == (1, True, True)


def test_hidden_copies_that_other_tools_leave_are_not_backups(replog, tmp_path):
    shutil.copy(FIXTURE / "single.rbk", tmp_path / "good.rbk")
    (tmp_path / "._good.rbk").write_bytes(b"\0\5\26\7")  # macOS
    (tmp_path / ".next.rbk.Ab12Cd").write_bytes((FIXTURE / "single.rbk").read_bytes()[:-50])  # rsync

    assert replog("backup", "verify", tmp_path).code == 0
    assert "good.rbk" in replog("backup", "restore", tmp_path, "--dry-run").out


def test_the_log_shows_every_match_or_says_how_many_it_omits(replog, tmp_path):
    config = NodeConfig(node_id="n1", data_dir=tmp_path / "n1", bind_address="127.0.0.1:0", preallocate=False)
    with blocking.Node(ClusterConfig(initial_members={"n1": "127.0.0.1:0"}), config, Register()) as node:
        node.propose(b"first")
        node.take_snapshot()
        node.propose_many([b"wrong-%d" % number for number in range(80)])
        node.create_backup(tmp_path / "b.rbk")
    search = ("backup", "log", tmp_path / "b.rbk", "--grep", "wrong-")

    everything, some, enough = replog(*search), replog(*search, "--limit", "5"), replog(*search, "--limit", "80")

    assert (len(everything.out.splitlines()), everything.err) == (80, "")
    assert some.out.splitlines() == everything.out.splitlines()[-5:]
    assert "75 earlier matches are not shown" in some.err
    assert (enough.out, enough.err) == (everything.out, "")
