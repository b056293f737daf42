"""The parts of a release on one host that need no Docker. tests/containers has the rest."""

import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from replog.deploy import env_file, pin
from replog.deploy.host import Failure, Host, Result
from replog.deploy.logs import show_logs
from replog.deploy.one_host import OneHost

CONFIG = """\
services:
  job:
    image: shop-node
    profiles:
    - tools
  node1:
    image: shop-node
  proxy:
    command: |
      image: shop-node
    image: nginx
  status-page:
    image: shop-node
  web.1:
    image: 'shop-node:latest'
volumes:
  data:
    image: shop-node
"""


class WithoutDocker(Host):
    def run(self, *command, **options):
        if command[0] == "git":
            return super().run(*command, **options)
        return Result(0, CONFIG if "config" in command else "")


@pytest.fixture
def cluster(replog, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / ".replog/share"))
    monkeypatch.setattr("replog.deploy.scaffold.write_wheel", lambda _: None)
    assert replog("init", "sql").code == 0
    return OneHost(WithoutDocker(), "replog compose")


def former_release(cluster):
    return replace(cluster.files_of_clone({"TOKEN": "former"}), settings={"replog.env": "REPLOG_APP=former\n"})


def test_the_application_is_each_other_service_with_the_nodes_image(cluster):
    assert cluster.applications() == ["web.1"]


def test_the_logs_of_a_checkout_without_containers_are_reported_as_missing(cluster, capsys):
    Path(".env").unlink()

    with pytest.raises(Failure):
        show_logs(cluster, (), tail=None, since="", follows=False)

    assert "node1 | it has no container" in capsys.readouterr().out


@pytest.mark.parametrize("own", ["", "COMPOSE_FILE=compose.yaml\r\n"])
def test_compose_reads_the_running_release_until_the_users_files_equal_it(cluster, own):
    Host().append(".env", own)
    Path(".gitignore").write_text(".env\n.replog\n")  # it lacks the rule that a new project gets
    subprocess.run(["git", "init", "-q"], check=True)
    before, status = Path(".env").read_bytes(), subprocess.check_output(["git", "status", "--porcelain"])

    for blocks in (True, None):
        cluster.pin(former_release(cluster), blocks=blocks)
        assert pin.is_blocking(Host())
    cluster.pin(former_release(cluster), blocks=False)

    _, copy = map(Path, env_file.recorded(Host())["COMPOSE_FILE"].split(":"))
    assert f"env_file: [./{copy.parent}/replog.env, ./{copy.parent}/secrets.env]" in copy.read_text()
    assert (copy.with_name("secrets.env").read_text(), pin.is_blocking(Host())) == ("TOKEN=former\n", False)
    assert (cluster.compose_files(), [*Path(".replog").glob("pinned-*")]) == (["compose.yaml"], [copy.parent])
    assert subprocess.check_output(["git", "status", "--porcelain"]) == status

    cluster.pin(cluster.files_of_clone({}), blocks=False)
    assert (Path(".env").read_bytes(), copy.parent.exists()) == (before, False)


@pytest.mark.parametrize("arguments", [["init"], ["init", "--hosts", "a=10.0.0.1,b=10.0.0.2,c=10.0.0.3"]])
def test_copies_that_are_lost_or_have_the_hosts_secrets_are_given_up(cluster, replog, monkeypatch, arguments):
    monkeypatch.setattr("replog.deploy.hosts.ssh._configured", lambda *_: "")
    cluster.pin(former_release(cluster), blocks=False)
    if "--hosts" not in arguments:
        shutil.rmtree(".replog")

    assert replog(*arguments).code == 0

    assert "COMPOSE_FILE" not in env_file.recorded(Host())
