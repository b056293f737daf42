"""`cluster/compose.sh upgrade` against a fake Compose, in which a file marks a node as down."""

import json
import os
import re
import shutil
import subprocess

import pytest

from tests import ROOT

FAKE_DOCKER = """#!/bin/sh
for last; do :; done
case "$*" in
    *$FAILING*) exit 1 ;;
    *"ps --all --quiet node4 node5") [ "$SIZE" = 3 ] || echo node4 ;;
    *"ps --all"*) echo "$last" ;;
    *Config.Image*) echo live-name ;;
    "image inspect"*) echo former-id ;;
    tag*) echo "$*" > tagged ;;
    inspect*) [ ! -e "down-$last" ] || echo >> restarts; cat restarts 2>/dev/null | wc -l ;;
    *healthcheck*) [ ! -e "down-$6" ] && ! rm "flaky-$6" ;;
    *"status --json") cat status.json ;;
    *" up "*)
        shift 7
        echo "$*" >> replaced
        for node; do rm -f "down-$node"; done
        eval "$AFTER_UP"
        ;;
esac
"""


@pytest.fixture
def upgrade(tmp_path):
    """Returns the finished process, and the nodes of each `up`."""
    no_waiting = "import time\ntime.sleep = lambda seconds: None\n"
    for name, text in (("docker", FAKE_DOCKER), ("sitecustomize.py", no_waiting)):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o700)

    def run(*options, **variables):
        (tmp_path / "replaced").write_text("")
        environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "FAILING": "nothing", "SIZE": "3", **variables}
        environment["PYTHONPATH"] = str(tmp_path)
        command = [ROOT / "cluster/compose.sh", "upgrade", *options]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60)
        return done, (tmp_path / "replaced").read_text().splitlines()

    return run


@pytest.mark.long
@pytest.mark.parametrize("size", [3, 5])
def test_nodes_are_replaced_one_at_a_time_despite_a_failed_probe(upgrade, tmp_path, size):
    for node in ("node1", "node2"):
        (tmp_path / f"flaky-{node}").touch()

    done, replaced = upgrade(SIZE=str(size))

    assert (done.returncode, replaced) == (0, [f"node{number + 1}" for number in range(size)])


@pytest.mark.long
@pytest.mark.parametrize("step", ["build certificates", "-T certificates", "replog check"])
def test_no_node_is_replaced_after_a_failed_check(upgrade, tmp_path, step):
    done, replaced = upgrade(FAILING=step)

    assert (done.returncode, replaced) == (1, [])
    assert "no node was changed" in done.stderr
    assert (tmp_path / "tagged").read_text() == "tag former-id live-name\n"  # so no later `up` deploys it


@pytest.mark.long
@pytest.mark.parametrize(("option", "step"), [("--no-build", "build certificates"), ("--no-check", "check yes")])
def test_an_option_skips_its_step(upgrade, option, step):
    assert upgrade(option, FAILING=step)[0].returncode == 0


@pytest.mark.long
@pytest.mark.parametrize("broken", ["node1", "node3"])
def test_no_second_node_is_stopped_and_a_repetition_begins_with_the_first(upgrade, tmp_path, broken):
    done, replaced = upgrade(AFTER_UP=f"touch down-{broken}")

    assert (done.returncode, replaced) == (1, ["node1"])
    assert broken in done.stderr
    assert (tmp_path / "tagged").read_text() != "tag former-id live-name\n"
    done, replaced = upgrade()
    assert (done.returncode, replaced[0]) == (0, broken)


@pytest.mark.long
def test_a_majority_that_is_down_is_replaced_together(upgrade, tmp_path):
    for node in ("node2", "node3"):
        (tmp_path / f"down-{node}").touch()

    assert upgrade()[1][0] == "node2 node3"


@pytest.mark.long
@pytest.mark.parametrize(
    ("tolerated", "after_up", "expected"),
    [
        (0, "", (1, ["node2"])),
        (0, "rm -f status.json", (0, ["node2", "node1", "node3"])),
        (1, "", (0, ["node2", "node1", "node3"])),
    ],
    ids=["it stays stuck", "the deployment cures it", "the others suffice"],
)
def test_a_stuck_voter_is_replaced_first_and_counts_as_no_spare(upgrade, tmp_path, tolerated, after_up, expected):
    (tmp_path / "status.json").write_text(json.dumps({"stuck_voters": ["node2"], "failures_tolerated": tolerated}))

    done, replaced = upgrade(AFTER_UP=after_up)

    assert (done.returncode, replaced) == expected
    assert ("node2 lags or is short of space, so node1 keeps running" in done.stderr) == bool(done.returncode)


@pytest.mark.long
def test_the_option_that_the_refusal_names_deploys_despite_a_stuck_voter(upgrade, tmp_path):
    (tmp_path / "status.json").write_text(json.dumps({"stuck_voters": ["node2"], "failures_tolerated": 0}))
    assert "go on with --without node2" in upgrade()[0].stderr

    done, replaced = upgrade("--without", "node2")

    assert (done.returncode, replaced) == (0, ["node1", "node3"])


@pytest.mark.long
def test_a_misspelled_setting_is_refused(upgrade, tmp_path):
    shutil.copy(ROOT / "docker-compose.yml", tmp_path)
    lines = ("\ufeffREPLOG_BACKUP_RECIPENTS=a", "export REPLOG_TICK = 5", "# REPLOG_OLD=1", "OTHER=REPLOG_X=1")
    known = ("REPLOG_APP=sql", "REPLOG_PORT_1=8001", "REPLOG_NODES=3", "REPLOG_ENDPOINTS=a:1", "REPLOG_URL=mine")
    (tmp_path / ".env").write_bytes("\r\n".join((*lines, *known)).encode())

    done, replaced = upgrade()

    assert (done.returncode, replaced) == (1, [])
    assert re.findall(r"REPLOG_(\w+)", done.stderr) == ["BACKUP_RECIPENTS", "BACKUP_RECIPIENTS", "TICK", "TICK_MS"]
