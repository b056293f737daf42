"""A leading `~` in a path setting is the home directory, unless that would strand existing data."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

import replog
from replog import CertificateFiles, ClusterConfig, NodeConfig
from replog.objects import Counter
from replog.security.discovery import chosen


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (path := tmp_path / "home").mkdir()
    for variable in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(variable, str(path))
    return path


@pytest.mark.parametrize("kind", [str, Path])
def test_settings_are_expanded(home, kind):
    config = NodeConfig(node_id="n1", data_dir=kind("~/data"), certificates=kind("~"))
    files = {"tls_certificate": kind("~/tls.crt"), "tls_key": kind("~/tls.key"), "tls_ca": kind("~/ca.crt")}

    assert Path(config.directory) == home / "data"
    assert config.certificate_files == CertificateFiles.in_directory(home)
    assert replace(config, certificates="", **files).certificate_files == config.certificate_files


def test_a_client_finds_its_certificate(home):
    (home / "tls.crt").touch()

    assert chosen("~", []) == chosen(CertificateFiles.in_directory("~"), []) == CertificateFiles.in_directory(home)


def config_in(data_dir):
    return NodeConfig(node_id="n1", data_dir=data_dir, preallocate=False)


async def start(config):
    async with replog.Node(ClusterConfig(initial_members={"n1": "127.0.0.1:0"}), config, Counter()) as node:
        await node.read_barrier()
        return node.status().term


async def test_data_under_a_directory_named_tilde_keeps_opening(home, caplog):
    config = config_in("~/data")  # a program may create it before it changes to the directory with its data
    term = await start(config_in("./~/data"))
    (home / "data").mkdir()

    assert await start(config) > term
    assert not list((home / "data").iterdir())
    assert "not in the home directory, because it exists under exactly that name" in caplog.text


async def test_an_upgrade_is_checked_against_the_directory_of_the_node(home):
    await start(config_in("~/data"))

    assert (home / "data/wal").is_dir()
    assert replog.testing.check_upgrade(Counter, data_dir="~/data") == []


def test_a_path_within_a_directory_named_tilde_stays_there(home):
    Path("~/data").mkdir(parents=True)
    config = NodeConfig(node_id="n1", data_dir="~/data")

    inside = replace(config, data_dir=f"{config.directory}/new")

    assert os.path.abspath(inside.directory) == str(home.parent / "~/data/new")


@pytest.mark.parametrize("path", ["~root", "~data/n1", "a/~/b", "./~", "$HOME/data"])
@pytest.mark.usefixtures("home")
def test_other_names_are_taken_literally(path):
    assert NodeConfig(node_id="n1", data_dir=path).directory == path


def test_a_user_without_a_home_directory_can_still_create_the_path(home):
    home.rmdir()

    assert os.path.abspath(NodeConfig(node_id="n1", data_dir="~/data").directory) == str(home.parent / "~/data")
