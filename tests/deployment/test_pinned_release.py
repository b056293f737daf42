"""The installed Compose, of any version, changes no container of a pinned release."""

import subprocess
import sys

import pytest

from replog.deploy import pin
from replog.deploy.host import Host
from replog.deploy.one_host import OneHost
from tests.containers.images import compose_command, run

pytestmark = [pytest.mark.long, pytest.mark.skipif(not compose_command(), reason="Compose is not installed")]


def test_an_edit_changes_no_service_while_a_release_is_pinned(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "share"))
    subprocess.run([sys.executable, "-m", "replog_program", "init", "sql"], check=True, timeout=120)
    cluster, hashes = OneHost(Host(), "replog compose"), (*compose_command(), "config", "--hash=*")
    files, before = cluster.files_of_clone({}), run(*hashes)
    Host().append("replog.env", "REPLOG_LOG_LEVEL=debug\n")

    cluster.pin(files, blocks=False)

    after = run(*hashes)  # Compose can read the files even if they block its `up`
    assert pin.is_blocking(Host()) if cluster.compose_version().startswith("1.") else after == before
