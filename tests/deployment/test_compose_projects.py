"""Two checkouts on one host, against a fake engine that has at most the project `replog`."""

import os
import shutil
import subprocess

import pytest
import yaml

from tests import ROOT

FAKE_DOCKER = """#!/bin/sh
echo "$*" >> calls
case "$*" in
    *"ps --all"*) [ -z "$OWNER" ] || echo container ;;
    *working_dir*) echo "$OWNER" ;;
    "volume ls"*) [ -z "$VOLUMES" ] || echo replog_authority ;;
    "image inspect"*) [ -z "$LACKS_IMAGE" ] ;;
    pull*) [ -z "$PULL_FAILS" ] ;;
    *pyrage*) echo "# public key: age1" ;;
esac
"""


@pytest.fixture
def checkouts(tmp_path):
    (tmp_path / "docker").write_text(FAKE_DOCKER)
    (tmp_path / "docker").chmod(0o700)
    paths = [tmp_path / name / "replog" for name in ("shop", "staging area")]
    for path in paths:
        (path / "cluster").mkdir(parents=True)
        for file in (ROOT / "docker-compose.yml", *ROOT.glob("cluster/compose*")):
            shutil.copy(file, path / file.relative_to(ROOT))
        (path / "replog").symlink_to(ROOT / "replog")
    return paths


def script(checkout, arguments, **variables):
    environment = {"PATH": f"{checkout.parents[1]}:{os.environ['PATH']}", **variables}
    command = ["cluster/compose.sh", *arguments.split()]
    return subprocess.run(command, cwd=checkout, env=environment, capture_output=True, text=True, timeout=60)


def set_up(checkout, name="", **variables):
    """Returns the settings in `.env` afterwards."""
    done = script(checkout, f"setup {name}", **variables)
    assert done.returncode == 0, done.stderr
    return dict(line.split("=") for line in (checkout / ".env").read_text().splitlines() if "=" in line)


@pytest.mark.long
@pytest.mark.parametrize("copies_settings", [False, True])
def test_each_checkout_gets_its_own_project_and_images_once(checkouts, copies_settings):
    shop, staging = checkouts
    first = set_up(shop)
    if copies_settings:
        shutil.copy(shop / ".env", staging)

    second = set_up(staging, OWNER=shop if copies_settings else "")

    assert first.items() & second.items() == {("REPLOG_BACKUP_VOLUME", "./backups")}
    text = (shop / ".env").read_text()
    set_up(shop)
    assert (shop / ".env").read_text() == text


@pytest.mark.long
def test_an_existing_cluster_keeps_its_volumes_and_a_second_checkout_leaves_them(checkouts):
    shop, staging = checkouts

    assert set_up(shop, OWNER=shop, VOLUMES="yes") == {"COMPOSE_PROJECT_NAME": "replog"}
    assert set_up(staging, OWNER=shop, VOLUMES="yes")["COMPOSE_PROJECT_NAME"] != "replog"


@pytest.mark.long
@pytest.mark.parametrize("owner", ["", "/moved/away"])
def test_volumes_of_an_unknown_checkout_need_a_decision(checkouts, owner):
    shop, staging = checkouts

    assert "setup replog" in script(shop, "setup", OWNER=owner, VOLUMES="yes").stderr

    assert not (shop / ".env").exists()
    assert set_up(shop, "replog", OWNER=owner, VOLUMES="yes") == {"COMPOSE_PROJECT_NAME": "replog"}
    assert set_up(staging, "staging", OWNER=owner, VOLUMES="yes")["REPLOG_IMAGE"] == "staging-node"


@pytest.mark.long
def test_the_users_own_names_are_kept(checkouts):
    (checkouts[0] / ".env").write_text('COMPOSE_PROJECT_NAME="shop" # ours\nREPLOG_IMAGE=own')

    assert set_up(checkouts[0]).items() >= {("COMPOSE_PROJECT_NAME", "shop"), ("REPLOG_IMAGE", "own")}
    assert script(checkouts[0], "setup Shop!").returncode == 1


@pytest.mark.parametrize("arguments", ["upgrade", "scale 3", "recover", "restore /backups", "unlock"])
def test_the_script_leaves_the_cluster_of_another_checkout_alone(checkouts, arguments):
    shop, staging = checkouts

    done = script(staging, arguments, OWNER=shop)

    assert (done.returncode, str(shop) in done.stderr) == (1, True)
    assert "working_dir" in (staging / "calls").read_text().splitlines()[-1]


@pytest.mark.long
def test_a_checkout_can_take_over_a_cluster_by_naming_it(checkouts):
    shop, staging = checkouts
    assert script(staging, "unlock", OWNER=shop, COMPOSE_PROJECT_NAME="replog").returncode == 0

    set_up(staging, "replog", OWNER=shop, VOLUMES="yes")

    assert script(staging, "unlock", OWNER=shop).returncode == 0


@pytest.mark.long
def test_a_backup_key_stays_out_of_git_and_the_image(checkouts):
    app = checkouts[0] / "app"
    subprocess.run(["git", "init", "-q", app], check=True)

    assert script(checkouts[0], "keygen app/secret.txt").returncode == 0

    assert not subprocess.check_output(["git", "status", "--porcelain"], cwd=app)
    assert "app/secret.txt" in (checkouts[0] / ".dockerignore").read_text().splitlines()


@pytest.mark.parametrize("file", ["docker-compose.yml", "examples/compose/compose.yml"])
def test_an_image_that_is_built_here_is_never_pulled(file):
    services = yaml.safe_load((ROOT / file).read_text())["services"].values()

    assert {each.get("pull_policy") for each in services if "replog-" in each.get("image", "")} == {"never"}


@pytest.mark.long
@pytest.mark.parametrize("command", ["setup", "keygen secret.txt"])
@pytest.mark.parametrize(
    ("image", "variables", "is_pulled"),
    [
        ("127.0.0.1:5000/shop/node:2", {}, True),
        ("localhost/node", {"PULL_FAILS": "yes"}, True),
        ("localhost/node", {"LACKS_IMAGE": ""}, False),
        ("shop/node", {}, False),
        ("shop.node:1.2", {}, False),
    ],
)
def test_a_missing_image_is_pulled_only_if_its_name_has_a_registry(checkouts, command, image, variables, is_pulled):
    (checkouts[0] / ".env").write_text(f"REPLOG_IMAGE={image}\n")

    done = script(checkouts[0], command, **{"LACKS_IMAGE": "yes", **variables})

    assert done.returncode == 0, done.stderr
    assert (checkouts[0] / "calls").read_text().splitlines().count(f"pull {image}") == is_pulled
