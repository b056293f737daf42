"""The history of releases, and the rollback."""

import json
import os
import pwd
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from replog.cluster_version import NEWEST_VERSION
from replog.deploy import trial
from replog.deploy.host import Host
from replog.deploy.hosts.cluster import SeveralHosts
from replog.filesystem import OS_FILE_SYSTEM
from replog.storage import hard_state
from tests.unit.deploy.fake_hosts import NAMES

THREE = NAMES[:3]


def history(operator):
    return json.loads(operator.attempt("history --json").out)["releases"]


def code_of(operator):
    assert len(operator.world.running()) == 3
    (code,) = set(operator.world.running().values())
    return code


def commit():
    script = (
        "git init -q; git add -A; git -c user.name=test -c user.email=test@example.com commit -qm x; git rev-parse HEAD"
    )
    return subprocess.run(["sh", "-ec", script], capture_output=True, text=True, check=True).stdout.strip()


@pytest.mark.long
def test_the_history_has_each_commit_and_operator(operator, monkeypatch):
    monkeypatch.setenv("USER", "operator's\x1b name")
    Path("code").write_text("second")
    head = commit()
    operator("upgrade")
    operator.deploy("third")
    commit()
    operator("upgrade --no-build")  # the image is not from this commit
    operator("rollback 2")

    found = history(operator)
    assert [(each["commit"], each["dirty"], each["returns_to"]) for each in found] == [
        ("", False, None),
        (head, False, None),
        (head, True, None),
        (head, True, None),
        (head, False, 2),
    ]
    assert found[-1]["operator"].startswith("operator's\x1b name on ")
    table = operator("history")
    assert (f"{head[:12]} dirty" in table, "rollback to 2" in table, "\x1b" in table) == (True, True, False)


def test_a_rollback_builds_nothing_and_a_repetition_goes_no_further(operator):
    operator.deploy("second")
    operator.deploy("third")

    operator("rollback")
    assert "already a rollback" in operator("rollback")
    assert code_of(operator) == "second"
    operator("rollback 1")

    assert (code_of(operator), operator.world.builds, operator.world.outages) == ("first", 3, 0)


@pytest.mark.long
@pytest.mark.parametrize("code", ["", "rejected", "crashes"])
def test_a_rollback_after_failed_upgrades_undoes_only_those(operator, code):
    operator.deploy("second")
    Path("code").write_text(code)
    for _ in range(2):
        operator.refusal("upgrade")

    assert ("all keep release 2" in operator("rollback")) == (code != "crashes")

    assert (code_of(operator), operator.world.outages) == ("second", 0)


@pytest.mark.long
@pytest.mark.parametrize("command", ["rollback", "rollback --no-check", "upgrade"])
def test_an_image_whose_replog_cannot_open_the_data_reaches_no_node(operator, command):
    operator.deploy("second")
    Path("code").write_text("first")
    operator.world.newest_versions["first"] = 16

    refusal = operator.refusal(command)

    assert "the data has cluster version 17, and the replog in that image supports only up to 16" in refusal
    assert "no node was changed" in refusal
    assert code_of(operator) == "second"

    operator.deploy("first, with the present replog")
    assert (code_of(operator), operator.world.outages) == ("first, with the present replog", 0)


@pytest.mark.long
def test_an_older_replog_is_refused_while_all_nodes_are_stopped(operator):
    operator.deploy("second")
    operator.world.newest_versions["first"] = 16
    for name in THREE:
        operator.world.hosts[name].container()["State"]["Status"] = "exited"

    assert "supports only up to 16" in operator.refusal("rollback")

    operator("up")
    assert code_of(operator) == "second"


@pytest.mark.long
@pytest.mark.parametrize("version", [None, NEWEST_VERSION, NEWEST_VERSION + 1])
def test_an_image_tells_only_of_a_version_that_it_lacks(tmp_path, version):
    if version is not None:
        state = hard_state.StoredHardState(cluster_id="c", node_id="node1", incarnation=1, cluster_version=version)
        hard_state.store(OS_FILE_SYSTEM, str(tmp_path), state)

    environment = os.environ | {"REPLOG_DATA_DIR": str(tmp_path)}
    printed = subprocess.check_output([sys.executable, "-c", trial._PRINT_NEWER_VERSION], env=environment, text=True)

    assert printed == (f"{version} {NEWEST_VERSION}\n" if version == NEWEST_VERSION + 1 else "")


@pytest.mark.long
def test_an_older_replog_returns_while_the_cluster_version_is_held(operator):
    operator.world.version = operator.world.newest_versions["first"] = 16
    Host().append("replog.env", "REPLOG_CLUSTER_VERSION_MAX=16\n")
    operator.deploy("second")

    assert "REPLOG_CLUSTER_VERSION_MAX" not in operator("rollback")  # as a change to revert

    assert code_of(operator) == "first"


@pytest.mark.long
def test_a_rollback_is_checked_against_the_data(operator):
    operator.deploy("second")
    operator.world.rejected = "first"  # as if the second release had migrated the data

    assert "no node was changed" in operator.refusal("rollback")
    operator.world.hosts["beta"].containers.clear()
    operator("up")
    assert code_of(operator) == "second"

    operator.world.rejected = "none"
    operator("rollback")
    assert code_of(operator) == "first"


@pytest.mark.long
def test_a_rollback_brings_back_the_settings_and_leaves_the_files(operator):
    Host().append("replog.env", "REPLOG_LOG_LEVEL=debug\n")
    operator("upgrade --no-build")
    edited = Path("replog.env").read_text()

    assert "differs from release 1: replog.env" in operator("rollback")
    operator("replace gamma delta")
    operator("restore s3://bucket")

    assert operator.world.settings("REPLOG_LOG_LEVEL") == dict.fromkeys(("alpha", "beta", "delta"))
    assert (Path("replog.env").read_text(), [*Path(".replog").glob("release-*")]) == (edited, [])


def discards(operator):
    return set(operator.world.settings("REPLOG_DISCARD").values())


@pytest.mark.long
def test_a_confirmation_lasts_for_one_command(operator):
    operator.deploy("second")
    operator.world.lacking = "first"
    assert "repeat this command with --discard Shop.promos" in operator.refusal("rollback")

    operator("rollback --discard Shop.promos")

    assert (code_of(operator), discards(operator), operator.world.outages) == ("first", {None}, 0)
    assert not [path for path in operator.root.rglob("*") if path.is_file() and b"Shop.promos" in path.read_bytes()]


@pytest.mark.long
def test_a_misspelt_confirmation_is_refused_and_not_advised(operator):
    operator.deploy("second")
    assert "nothing to discard at Shop.promo;" in operator.refusal("rollback --discard Shop.promo")
    operator.world.lacking = "first"

    refusal = operator.refusal("rollback --discard Shop.promo")

    assert refusal.endswith("repeat this command with --discard Shop.promos\n")
    assert "Shop.promos is stored, but the code does not have it.\n" in refusal
    assert "REPLOG_DISCARD" not in refusal
    assert code_of(operator) == "second"


@pytest.mark.long
def test_a_rollback_warns_that_the_clone_still_has_the_bad_code(operator):
    good = commit()
    operator("upgrade")
    Path("code").write_text("second")
    bad = commit()
    operator("upgrade")

    assert f"differs from release 2: the code of commit {bad[:12]}." in operator("rollback")

    subprocess.run(["git", "checkout", "--quiet", good], check=True)
    assert "differs" not in operator("rollback")


@pytest.mark.long
def test_an_unfinished_upgrade_names_the_node_that_may_be_stopped(operator):
    Path("code").write_text("crashes")

    assert "and node1 may be stopped" in operator.refusal("upgrade")


@pytest.mark.long
def test_a_host_that_has_missed_a_confirmation_gets_it_and_then_all_lose_it(operator):
    operator.deploy("second")
    operator.world.lacking = "first"
    operator("rollback --discard Shop.promos --without gamma")
    assert discards(operator) == {"Shop.promos", None}

    operator("up")

    assert (code_of(operator), discards(operator)) == ("first", {None})


@pytest.mark.long
@pytest.mark.parametrize(
    ("file", "line", "advice"),
    [
        ("replog.env", "REPLOG_DISCARD=Shop.promos", "--discard"),
        (".env", "REPLOG_BACKUP_RECIPIENTS=age1", "move it to replog.env"),
        (".env", "REPLOG_BACKUP_RECIPENTS=age1", "rename it to REPLOG_BACKUP_RECIPIENTS and move"),
    ],
)
def test_a_setting_in_the_wrong_place_stops_an_upgrade_but_no_rollback(operator, file, line, advice):
    Host().append(".env", "REPLOG_URL=of-the-application\n")
    text = Path(file).read_text()
    Host().append(file, f"{line}\n")

    assert advice in operator.refusal("upgrade")
    assert "all keep release 1" in operator("rollback")

    assert (operator.world.builds, discards(operator)) == (1, {None})
    Path(file).write_text(text)
    operator("upgrade")


@pytest.mark.long
def test_a_restore_has_a_row_and_does_not_hide_the_release_before_it(operator):
    operator.deploy("second")
    operator("restore s3://bucket")

    assert re.search(r"3 +[\d-]+ \d\d:\d\d:\d\d .*finished, restore s3://bucket", operator("history"))
    operator("rollback")
    assert code_of(operator) == "first"


@pytest.mark.long
def test_a_rollback_never_returns_a_node_to_its_former_disk(operator):
    definition = Path("compose.hosts.yaml")
    definition.write_text(definition.read_text().replace("- data:", "- /mnt/large:"))
    operator.deploy("second")

    assert "has moved since that release" in operator("rollback")

    assert operator.world.hosts["beta"].container()["Mounts"][0]["Source"] == "/mnt/large"


@pytest.mark.long
def test_the_hosts_keep_the_images_of_three_releases(operator):
    for code in ("second", "third", "fourth"):
        operator.deploy(code)

    assert [each["image_kept"] for each in history(operator)] == [False, True, True, True]
    assert set(operator.world.hosts["beta"].tags.values()) == {"second", "third", "fourth"}
    assert "the image of release 1 is gone" in operator.refusal("rollback 1")
    assert "no node has had a release 9" in operator.refusal("rollback 9")


@pytest.mark.long
def test_the_history_outlives_all_of_its_first_hosts(operator):
    operator.deploy("second")
    operator("replace alpha delta")
    operator("replace beta epsilon")
    operator("rollback --without gamma 2")
    operator.world.switch("gamma", is_on=False)

    assert [each["release"] for each in history(operator)] == [1, 2, 3]


@pytest.mark.long
def test_a_cluster_of_an_earlier_replog_can_roll_its_first_upgrade_back(operator):
    for directory in operator.world.directory.glob("*/store/*/*/releases"):
        shutil.rmtree(directory)
    for host in operator.world.hosts.values():
        host.tags = {name: image for name, image in host.tags.items() if "latest" in name}
    assert "No release is recorded" in operator("history")
    assert "no earlier release" in operator.refusal("rollback")
    operator.deploy("second")
    operator.deploy("third")

    operator("rollback 1")

    assert code_of(operator) == "first"


@pytest.mark.long
def test_a_deployment_by_an_earlier_replog_is_not_undone(operator):
    for host in map(operator.world.hosts.get, THREE):
        host.container()["Image"] = "unrecorded"
        host.tags = {name: "unrecorded" if "latest" in name else image for name, image in host.tags.items()}

    operator("replace gamma delta")
    assert code_of(operator) == "unrecorded"
    operator.deploy("second")
    operator("rollback")
    assert code_of(operator) == "unrecorded"


@pytest.mark.long
def test_settings_that_another_tool_has_deployed_are_not_undone(operator):
    Host().append("replog.env", "REPLOG_BACKUP_TO=s3://bucket\n")
    for host in map(operator.world.hosts.get, THREE):
        host.container()["Config"]["Env"].append("REPLOG_BACKUP_TO=s3://bucket")
    operator.deploy("second")

    operator("rollback")

    assert (code_of(operator), set(operator.world.settings("REPLOG_BACKUP_TO").values())) == ("first", {"s3://bucket"})


@pytest.mark.long
def test_a_corrupt_record_is_read_from_another_host(operator):
    (operator.world.directory / "alpha/store/certificates/node1/releases/000001.json").write_text(
        '{"number": 1, "ima\n'
    )

    assert [each["outcome"] for each in history(operator)] == ["finished"]


@pytest.mark.long
def test_the_history_names_a_user_whose_shell_sets_no_variable(operator, monkeypatch):
    for name in ("USER", "USERNAME", "LOGNAME", "LNAME"):
        monkeypatch.delenv(name, raising=False)

    operator("upgrade")

    assert history(operator)[-1]["operator"].startswith(f"{pwd.getpwuid(os.getuid()).pw_name} on ")


@pytest.mark.long
def test_an_edit_during_a_rollback_reaches_no_node(operator, monkeypatch):
    operator.deploy("second")
    start = SeveralHosts.start

    def start_and_edit(cluster, *arguments):
        start(cluster, *arguments)
        Host().append("replog.env", "REPLOG_LOG_LEVEL=debug\n")

    monkeypatch.setattr(SeveralHosts, "start", start_and_edit)

    assert ": replog.env in REPLOG_LOG_LEVEL" in operator("rollback")
    assert set(operator.world.settings("REPLOG_LOG_LEVEL").values()) == {None}
