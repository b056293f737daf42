"""`cluster/compose.sh` against a fake Compose. `tests/containers` runs it against the real one."""

import os
import re
import shutil
import subprocess
import sys

import pyrage
import pytest

from tests import ROOT

FAKE_DOCKER = """#!/bin/sh
echo "$*" >> calls
case "$*" in
    *$FAILING*) [ -z "$SIGNAL" ] || kill -s "$SIGNAL" $PPID; exit 1 ;;
    create*) while [ "$1" != container ]; do shift; done; printf '%s\\n' "$@" > created; echo relay ;;
    start*relay) exec "$PYTHON" -c "$RELAY" ;;
    *RestartCount*) [ ! -e crashes ] || grep -c RestartCount calls ;;
    *" node1 sh -c"*) [ ! -e crashes ] && echo '{"voters":["node1"]}' ;;
    *pyrage*) for last; do :; done; "$PYTHON" -c "$last" ;;
    */dev/stdin) cat >> piped ;;
    *" certificates "*) sh -euc "${8#*;}" ;;
    *"replog status") grep -q "up --detach" calls ;;
    *healthcheck*) echo '{"voters":["node1","node2","node3","node4","node5"]}' ;;
    *"member list"*) echo '{"voters":["node1","node2","node3"],"learners":["node4"]}' ;;
    *" recover "*--yes) echo "term 7"; echo "done: start $8 again, wipe the others' directories" ;;
    *" reset "*) echo "/var/lib/replog: reset" ;;
    *"--entrypoint test"*) [ ! -e "data-${10}" ] ;;
esac
"""
RELAY = "from replog.deploy.script import main; main(*open('created').read().splitlines())"
"""The fake runs this in place of the container that the script starts on a host without Python."""


@pytest.fixture
def run(tmp_path):
    (tmp_path / "docker").write_text(FAKE_DOCKER)
    (tmp_path / "docker").chmod(0o700)
    for number in "12345":
        (tmp_path / f"node{number}").mkdir()
        (tmp_path / f"node{number}/tls.key").touch()

    def run(arguments, failing="nothing", signal="", piped=""):
        environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "FAILING": failing, "SIGNAL": signal}
        environment |= {"PYTHON": sys.executable, "RELAY": RELAY}
        command = [ROOT / "cluster/compose.sh", *arguments.split()]
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, input=piped, capture_output=True, text=True, timeout=60
        )
        return done, (tmp_path / "calls").read_text()

    return run


def locked_nodes(directory):
    return "".join(number for number in "12345" if not (directory / f"node{number}/tls.key").exists())


@pytest.mark.parametrize("option", ["--data-dir", "--node-id", "--cluster-id", "--initial-members"])
@pytest.mark.parametrize("separator", [" ", "="])
def test_a_restore_to_another_target_leaves_the_cluster_alone(run, option, separator):
    done, calls = run(f"restore /backups {option}{separator}rehearsal")

    assert (done.returncode, calls) == (1, "compose version\n")
    assert option in done.stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "failing", "emptied", "is_halfway"),
    [
        ("restore /backups", "nothing", "12345", False),
        ("restore /backups --dry-run", "nothing", "", False),
        ("restore /backups", "--dry-run", "", False),
        ("restore /backups", "--initial-members", "12345", True),
        ("recover node2 --yes", "nothing", "1345", False),
        ("recover node2 --yes", "node2 recover", "", False),
        ("recover node2 --yes", "node2 recover * --yes", "", True),
        ("recover node2 --yes", "node3 reset", "13", True),
    ],
)
@pytest.mark.parametrize("signal", ["", "TERM"])
def test_a_procedure_stops_at_an_error_and_locks_if_it_is_halfway(
    run, tmp_path, arguments, failing, emptied, is_halfway, signal
):
    done, calls = run(arguments, failing, signal)

    assert (done.returncode == 0) == (failing == "nothing")
    assert "".join(re.findall(r"node(\d) reset", calls)) == emptied
    assert ("repeat the command" in done.stderr) == is_halfway
    assert bool(locked_nodes(tmp_path)) == is_halfway


@pytest.mark.long
@pytest.mark.parametrize("finish", ["scale 3", "scale 5", "unlock"])
def test_the_other_nodes_stay_locked_until_they_are_members(run, tmp_path, finish):
    done, _ = run("restore /backups", "member set")

    assert done.returncode == 1
    assert done.stderr.endswith("compose.sh scale 3\n")
    assert locked_nodes(tmp_path) == "2345"
    assert run(finish)[0].returncode == 0
    assert locked_nodes(tmp_path) == ""


@pytest.mark.long
def test_a_recovery_names_the_nodes_that_it_resets_and_does_not_ask_for_that(run):
    done, _ = run("recover node2 --yes")

    assert "term 7" in done.stdout
    assert "wipe" not in done.stdout
    assert re.findall(r"== node(\d)\n/var/lib/replog: reset", done.stdout) == list("1345")


@pytest.mark.long
def test_a_restore_ends_if_the_node_keeps_stopping(run, tmp_path):
    (tmp_path / "crashes").touch()

    done, _ = run("restore /backups")

    assert (done.returncode, "node1 keeps stopping" in done.stderr) == (1, True)


@pytest.mark.long
def test_a_node_that_restarts_once_while_it_joins_is_awaited(run, tmp_path):
    recovers = '[ ! -e crashes ] || [ "$(grep -c RestartCount calls)" -lt 3 ] || rm crashes\ncase '
    (tmp_path / "docker").write_text(FAKE_DOCKER.replace("case ", recovers))
    (tmp_path / "crashes").touch()

    done, _ = run("recover node1 --yes")

    assert done.returncode == 0, done.stderr


@pytest.mark.long
def test_a_restore_gives_nodes_the_present_image_and_scaling_does_not(run):
    _, restoring = run("restore /backups")
    _, both = run("scale 3")

    assert "--no-recreate" not in restoring
    assert both.count("--no-recreate") == 3


@pytest.mark.long
def test_the_rehearsal_of_a_restore_can_be_skipped(run):
    assert run("restore /backups", " --check")[0].returncode == 1

    done, calls = run("restore /backups --no-check", " --check")

    assert (done.returncode, calls.count(" --check")) == (0, 1)


@pytest.mark.long
def test_a_backup_is_searched_with_a_key_on_the_host(run, tmp_path):
    (tmp_path / "a.key").write_text("KEY")

    done, calls = run("backup log /backups --identity a.key --grep wipe")

    assert (done.returncode, (tmp_path / "piped").read_text().split()) == (0, ["KEY"])
    assert calls.endswith("node1 backup log /backups --grep wipe --identity /dev/stdin\n")


@pytest.mark.parametrize("has_python", [True, False])
def test_a_key_can_come_from_standard_input(run, tmp_path, has_python):
    (tmp_path / "python3").symlink_to(sys.executable if has_python else shutil.which("false"))

    done, calls = run("backup list /backups --identity /dev/stdin", piped="SECRET\n")

    assert (done.returncode, (tmp_path / "piped").read_text().split()) == (0, ["SECRET"])
    assert ("start --attach" in calls) != has_python
    assert "SECRET" not in calls + done.stdout + done.stderr


@pytest.mark.long
def test_each_change_of_size_is_recorded_for_compose(run, tmp_path):
    (tmp_path / "calls").write_text("up --detach\n")
    (tmp_path / ".env").write_text("OTHER=kept")

    for size in "3553":
        run(f"scale {size}")
    run("scale 5", "member set")

    assert (tmp_path / ".env").read_text().split() == ["OTHER=kept", "REPLOG_NODES=5", "REPLOG_NODES=3"]


@pytest.mark.long
@pytest.mark.parametrize(("with_data", "is_member"), [("node4", True), ("node5", False)])
def test_scaling_up_adds_no_node_that_has_data(run, tmp_path, with_data, is_member):
    (tmp_path / "calls").write_text("up --detach\n")
    (tmp_path / f"data-{with_data}").touch()

    done, calls = run("scale 5")

    assert (done.returncode == 0) == ("member set" in calls) == is_member
    assert "reset" not in calls


@pytest.mark.long
@pytest.mark.parametrize("options", ["--identity a.key --identity=b.key", "--identity=a.key --identity b.key"])
def test_private_keys_on_the_host_reach_the_restore_through_a_pipe(run, tmp_path, options):
    (tmp_path / "a.key").write_text("FIRST")
    (tmp_path / "b.key").write_text("SECOND\n")

    done, calls = run(f"restore /backups {options} --identity /in/container --to-index 7")

    assert done.returncode == 0
    assert (tmp_path / "piped").read_text().split() == ["FIRST", "SECOND"] * 2  # dry run, restore
    assert len(re.findall("/backups --identity=/in/container --to-index 7 .*--identity /dev/stdin", calls)) == 2


@pytest.mark.long
def test_a_backup_key_is_private_and_never_overwritten(run, tmp_path):
    first, _ = run("keygen backup.key")
    key = (tmp_path / "backup.key").read_text()
    second, _ = run("keygen backup.key")

    assert first.stdout == f"{pyrage.x25519.Identity.from_str(key.splitlines()[-1]).to_public()}\n"
    assert (tmp_path / "backup.key").stat().st_mode & 0o777 == 0o600
    assert (second.returncode, second.stdout, (tmp_path / "backup.key").read_text()) == (1, "", key)
