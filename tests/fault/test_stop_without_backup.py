"""A supervisor or a script learns from the exit status whether the backup has every write."""

import shutil
import subprocess
import sys

import pytest

from replog import blocking
from replog.server.local_files import free_ports

pytestmark = [pytest.mark.long, pytest.mark.fault, pytest.mark.slow]


@pytest.mark.parametrize(("is_broken", "code"), [(False, 0), (True, 1)])
def test_the_last_node_exits_with_1_if_it_could_not_upload_its_writes(tmp_path, is_broken, code):
    address, backups = f"127.0.0.1:{free_ports(1)[0]}", tmp_path / "backups"
    backups.mkdir()
    (config := tmp_path / "node.toml").write_text(
        f"""
        [cluster.initial_members]
        n1 = "{address}"
        [node]
        node_id = "n1"
        data_dir = "{tmp_path / "data"}"
        bind_address = "{address}"
        backup_to = "{backups}"
        backup_interval_seconds = 600
        [process]
        insecure = true
        """
    )
    command = [sys.executable, "-m", "replog_program", "serve", "--config", str(config)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as node:
        try:
            with blocking.KeyValueClient(blocking.ReplogClient([address], timeout=60, tls="")) as store:
                store.put(b"first", b"1")
                if is_broken:
                    shutil.move(backups, tmp_path / "unmounted")
                    backups.touch()
                store.put(b"second", b"2")
        finally:
            node.terminate()
        log = node.communicate(timeout=120)[1]

    assert (node.returncode, "the backup may lack writes" in log) == (code, is_broken), log
