"""`cluster/compose.sh restore` with a fake Compose whose one-off containers are real processes."""

import asyncio
import importlib.util
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

import replog
from replog.server.local_files import free_ports
from tests import ROOT

pytestmark = pytest.mark.long

FAKE_DOCKER = """#!/bin/sh
case "$*" in
    *" stop "*) touch stopped; exit 1 ;;
    *"node1 backup"*) shift 6; exec replog "$@" ;;
esac
"""
STOCK = """
import replog

class Stock(replog.Replicated):
    def __init__(self) -> None:
        self.count = 100

    @replog.command
    def take(self, count: int) -> int:
        self.count -= {}
        return self.count
"""


@pytest.fixture
def script(tmp_path, monkeypatch):
    """Runs the script in a directory with `b.rbk`, a backup whose log has calls of `Stock.take`."""
    (tmp_path / "stock.py").write_text(STOCK.format("count"))
    spec = importlib.util.spec_from_file_location("stock", tmp_path / "stock.py")
    monkeypatch.setitem(sys.modules, "stock", module := importlib.util.module_from_spec(spec))
    spec.loader.exec_module(module)
    address = f"127.0.0.1:{free_ports(1)[0]}"

    async def back_up():
        cluster = replog.ClusterConfig(initial_members={"node1": address})
        config = replog.NodeConfig(
            node_id="node1", data_dir=str(tmp_path / "data"), bind_address=address, insecure=True
        )
        async with replog.Node(cluster, config, stock := module.Stock()) as node:
            await node.call(stock.take, 1)
            await node.take_snapshot()
            await node.call(stock.take, 2)
            await asyncio.sleep(1)  # the leader records the results
            await node.call(stock.take, 3)
            await node.create_backup(tmp_path / "b.rbk")

    asyncio.run(back_up())
    (tmp_path / "docker").write_text(FAKE_DOCKER)
    (tmp_path / "docker").chmod(0o700)
    environment = {
        "PATH": f"{tmp_path}:{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONDONTWRITEBYTECODE": "1",
        "PYTHONPATH": os.pathsep.join([str(tmp_path), *filter(None, [os.environ.get("PYTHONPATH")])]),
        "REPLOG_APP": "stock:Stock",
        "REPLOG_NODE_ID": "node1",
        "REPLOG_DATA_DIR": str(tmp_path / "data"),
        "REPLOG_BIND_ADDRESS": address,
        "REPLOG_INITIAL_MEMBERS": f"node1={address}",
        "REPLOG_BACKUP_TO": str(tmp_path / "backups"),
        "REPLOG_INSECURE": "true",
    }

    def run(*arguments, program=ROOT / "cluster/compose.sh"):
        command = [program, *arguments]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=200)

    run.environment = environment
    return run


def test_code_that_cannot_replay_the_backup_stops_no_node_until_it_is_reverted(script, tmp_path):
    (tmp_path / "stock.py").write_text(STOCK.format("2 * count"))

    refused = script("restore", "b.rbk")

    assert "does not replay" in refused.stderr
    assert "build certificates" in refused.stderr
    for advice_for_a_real_node in ("replog accept", "restart the nodes", "stopped participating"):
        assert advice_for_a_real_node not in refused.stderr.split("A temporary node has reported")[1]
    assert not (tmp_path / "stopped").exists()

    (tmp_path / "stock.py").write_text(STOCK.format("count + 0"))  # another version with the former results
    accepted = script("restore", "b.rbk")

    assert (tmp_path / "stopped").exists(), accepted.stderr
    assert not [*tmp_path.glob("data/*trial*")]
    assert not (tmp_path / "backups").exists()
    assert "point: index" in accepted.stdout
    assert "--force" not in accepted.stdout
    assert "dry run" not in accepted.stdout
    assert "not checked" not in accepted.stderr


def limit_space(directory, free_bytes):
    """Programs that start from now on see this expression as the free space of every disk."""
    (directory / "sitecustomize.py").write_text(
        f"import glob, replog.system\nreplog.system.platform.disk_space = lambda path: ({free_bytes}, 10**12)\n"
    )


def test_a_lack_of_space_for_the_trial_does_not_refuse_the_restore(script, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(
        "import errno, os\n"
        "def full(*_): raise OSError(errno.ENOSPC, 'No space left on device')\n"
        "os.pwrite = os.pwritev = full\n"
    )

    done = script("restore", "b.rbk", "--force")

    assert (tmp_path / "stopped").exists(), done.stderr
    assert "not checked" in done.stderr


@pytest.mark.parametrize("full_once_there_is", ["", "*trial*", "*trial*/authority"])
def test_the_trial_leaves_space_to_the_running_node(script, tmp_path, full_once_there_is):
    (tmp_path / "stock.py").write_text(STOCK.format("2 * count"))
    limit_space(tmp_path, f"200 << 20 if glob.glob('data/{full_once_there_is}') else 10**11")

    done = script("restore", "b.rbk")

    assert (tmp_path / "stopped").exists(), done.stderr
    assert "would leave less than" in done.stderr
    assert not [*tmp_path.glob("data/*trial*")]


@pytest.mark.parametrize(
    ("code", "is_refused"),
    [("import missing", True), ("import os; os._exit(1)", False)],
    ids=["cannot be loaded", "is killed"],
)
def test_only_a_fault_of_the_code_refuses_the_restore(script, tmp_path, code, is_refused):
    (tmp_path / "stock.py").write_text(code)

    done = script("restore", "b.rbk")

    assert (tmp_path / "stopped").exists() != is_refused, done.stderr


def test_a_checked_restore_deletes_data_only_after_a_replay(script, tmp_path):
    def restore(*options):
        return script("backup", "restore", "b.rbk", "--check", "--force", *options, program="replog")

    before = (tmp_path / "data/hard_state").read_bytes()
    (tmp_path / "stock.py").write_text(STOCK.format("2 * count"))
    assert "does not replay" in restore().stderr
    (tmp_path / "stock.py").write_text(STOCK.format("count"))
    limit_space(tmp_path, 200 << 20)
    for refused in (restore("--dry-run"), restore()):
        assert (refused.returncode, "--no-check" in refused.stderr) == (1, True)
    assert (tmp_path / "data/hard_state").read_bytes() == before

    (tmp_path / "sitecustomize.py").unlink()

    restored = restore().stdout
    assert "was deleted" in restored
    assert "check: stock:Stock replays the backup" in restored


@pytest.mark.timeout(120)
@pytest.mark.parametrize("ending", ["terminate", "kill"])
def test_a_trial_that_hangs_says_where_and_ends_with_the_command(script, tmp_path, ending):
    (tmp_path / "stock.py").write_text(STOCK.format("sum(0 for _ in iter(int, 1))"))
    command = ["replog", "backup", "restore", "b.rbk", "--check", "--force", "--dry-run"]
    options = {"cwd": tmp_path, "env": script.environment, "text": True, "start_new_session": True}

    with subprocess.Popen(command, stderr=subprocess.PIPE, **options) as restore:
        try:
            warning = restore.stderr.readline()
            getattr(restore, ending)()
            restore.stderr.read()  # returns when the trial's process has ended too
        finally:
            with suppress(ProcessLookupError):
                os.killpg(restore.pid, signal.SIGKILL)

    assert "the event loop has been stuck" in warning
    assert "stock.py:10" in warning
    assert not [*tmp_path.glob("data/*trial*")]


BANK = """
import time
from replog.sqlite import SQLiteStateMachine

class Bank(SQLiteStateMachine):
    def execute(self, db, entry):
        time.sleep({})
        return b""
"""
ECHO = """
import replog

class Echo(replog.StateMachine):
    def apply(self, entry):
        return {}

    def snapshot(self):
        return replog.BytesSnapshot(b"")

    def restore(self, source):
        source.read()
"""


def back_up_one_command(directory, source, name):
    """Write `one.rbk`, a backup of `name` in `source`, with a command after its snapshot."""
    exec(source, module := {"__name__": "stock"})

    async def back_up():
        cluster = replog.ClusterConfig(initial_members={"node1": "127.0.0.1:1"})
        config = replog.NodeConfig(
            node_id="node1",
            data_dir=str(directory / "one"),
            bind_address="127.0.0.1:0",
            code_version="1",
            insecure=True,
        )
        async with replog.Node(cluster, config, module[name]()) as node:
            await node.propose(b"first")
            await node.take_snapshot()
            await node.propose(b"second")
            await node.create_backup(directory / "one.rbk")

    asyncio.run(back_up())


@pytest.mark.timeout(120)
def test_a_trial_says_where_a_sqlite_command_hangs(script, tmp_path):
    back_up_one_command(tmp_path, BANK.format(0), "Bank")
    (tmp_path / "stock.py").write_text(BANK.format(20))
    command = ["replog", "backup", "restore", "one.rbk", "--check", "--force", "--dry-run"]
    options = {"cwd": tmp_path, "env": script.environment | {"REPLOG_APP": "stock:Bank"}, "text": True}

    with subprocess.Popen(command, stderr=subprocess.PIPE, **options) as restore:
        warning = next((line for line in restore.stderr if "has been running" in line), "")
        restore.kill()
        restore.stderr.read()

    assert "the trial: the command at index" in warning
    assert "stock.py:7" in warning


def test_a_failed_trial_shows_the_warnings_of_the_plan(script, tmp_path):
    """They say which code is needed, and which earlier point can be verified."""
    back_up_one_command(tmp_path, ECHO.format("entry.payload"), "Echo")
    (tmp_path / "stock.py").write_text(ECHO.format("b'other'"))
    script.environment["REPLOG_APP"] = "stock:Echo"
    command = ["backup", "restore", "one.rbk", "--force", "--dry-run"]
    plan = script(*command, "--no-check", program="replog").stdout
    warnings = {line for line in plan.splitlines() if line.startswith("!")}

    refused = script(*command, program="replog")

    assert "cannot serve that point" in refused.stderr
    assert warnings
    assert warnings <= {*refused.stderr.splitlines()}


def test_code_that_reads_standard_input_does_not_block_the_trial(script, tmp_path):
    (tmp_path / "stock.py").write_text("import sys; sys.stdin.read()\n" + STOCK.format("count"))

    done = script("backup", "restore", "b.rbk", "--check", "--force", "--dry-run", program="replog")

    assert "replays the backup" in done.stdout, done.stderr
