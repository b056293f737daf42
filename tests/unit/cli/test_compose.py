"""`replog compose` against a fake Docker. tests/deployment has the procedures' own tests."""

import os
from pathlib import Path

import pytest

from replog.deploy import env_file, layout

FAKE_DOCKER = """#!/bin/sh
echo "$*" >> calls
case "$*" in
    *"ps --all --quiet node4 node5") ;;
    *"ps --all"*) echo container ;;
    "image inspect --format"*) ;;
    "image inspect"*) echo '[{"RootFS": {"Layers": []}, "Config": {}}]' ;;
    "inspect container")
        echo '[{"Id": "container", "Image": "", "Created": "", "State": {"Status": "", "StartedAt": ""}, "Config": {"Image": "", "Labels": {}}}]' ;;
    *pyrage*) echo "Step 1/9 : FROM base"; echo "# public key: age1"; echo AGE-SECRET-KEY-1 ;;
    *"-T certificates") mkdir -p node1 && touch node1/tls.key ;;
    *"cd /store/certificates; "*) all=$*; sh -euc "${all#*/store/certificates; }" ;;
    *"member list"*) echo '{"voters":["node1","node2","node3","node4","node5"]}' ;;
esac
"""


@pytest.fixture
def compose(replog, tmp_path, monkeypatch):
    """Runs the command in a project from `replog init`. Returns its outcome and Docker's calls."""
    (tmp_path / "docker").write_text(FAKE_DOCKER)
    (tmp_path / "docker").chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.chdir(tmp_path)
    Path("compose.yaml").write_text(f"# {layout.SECRETS}\n")

    def run(*arguments):
        Path("calls").write_text("")
        return replog("compose", *arguments), Path("calls").read_text()

    return run


def test_the_options_of_a_restore_reach_the_container_in_order(compose):
    done, calls = compose("restore", "/backups", "--to-time", "2026-03-01 14:30", "--no-check", "--dry-run")

    assert (done.code, calls.endswith("node1 backup restore /backups --to-time 2026-03-01 14:30 --dry-run\n")) == (
        0,
        True,
    )


@pytest.mark.parametrize(
    "arguments", [["recover", "node2"], ["recover", "--yes"], ["scale", "4"], ["backup", "x", "y"]]
)
def test_a_usage_error_runs_nothing(compose, arguments):
    done, calls = compose(*arguments)

    assert (done.code, calls) == (2, "")


def test_a_directory_without_a_compose_file_is_refused(compose):
    Path("compose.yaml").unlink()

    done, calls = compose("upgrade")

    assert (done.code, "replog init" in done.err, calls) == (1, True, "compose version\n")


@pytest.mark.slow
def test_an_upgrade_packs_replog_and_refuses_a_misplaced_setting(compose):
    Path(".env").write_text("REPLOG_LOG_LEVEL=debug\n")

    done, calls = compose("upgrade")

    assert (done.code, len([*Path(layout.WHEELS).glob("replog-*.whl")]), " up " in calls) == (1, 1, False)
    assert "REPLOG_LOG_LEVEL in .env reaches no node; move it to replog.env" in done.err


def test_scaling_records_the_variable_of_the_generated_file(compose):
    assert compose("scale", "5")[0].code == 0
    assert env_file.parse(Path(".env").read_text()) == {"REPLOG_FIVE_NODES": "1"}


def test_a_backup_key_of_any_name_stays_out_of_the_image(compose):
    assert compose("keygen", "key[1]")[0].out == "age1\n"
    assert Path(".dockerignore").read_text().split() == [r"key\[1\]"]


def test_a_backup_key_stays_out_of_a_repository_that_does_not_exist_yet(compose, monkeypatch):
    monkeypatch.setenv("GIT_CEILING_DIRECTORIES", str(Path.cwd().parent))

    assert compose("keygen", "prod.key")[0].code == 0

    assert "/prod.key" in Path(".gitignore").read_text().split()


def test_the_output_of_a_first_build_stays_out_of_the_key(compose):
    compose("keygen", "backup.key")

    assert Path("backup.key").read_text() == "# public key: age1\nAGE-SECRET-KEY-1\n"


def test_a_restore_into_new_volumes_issues_the_certificates_while_the_nodes_are_stopped(compose):
    (first, calls), (_, later_calls) = compose("restore", "/backups"), compose("restore", "/backups")

    steps = calls.index(" stop node1"), calls.index("-T certificates\n"), calls.rindex("mv $key $key.locked")
    assert (first.code, Path("node1/tls.key").exists()) == (0, True)
    assert steps[0] < steps[1] < steps[2] < calls.index("--initial-members")
    assert "-T certificates\n" not in later_calls


def test_a_key_beside_a_further_service_stays_out_of_the_image(compose, monkeypatch):
    Path("replog-sql").mkdir()
    Path("replog-sql/compose.yaml").write_text(f"# {layout.SECRETS}\nbuild:\n  context: ..\n")
    monkeypatch.chdir("replog-sql")

    done, _ = compose("keygen", "../sql.key")

    assert (done.code, Path("../.dockerignore").read_text().split()) == (0, ["sql.key"])
