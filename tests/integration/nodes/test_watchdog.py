"""A node whose event loop is stuck logs where, while it is still stuck."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

import pytest

from replog import BytesSnapshot, ClusterConfig, Entry, Node, NodeConfig, SnapshotWriter, StateMachine
from replog.client.cluster_report import report_of
from replog.node.driver import watchdog
from replog.node.driver.watchdog import Watchdog
from replog.sqlite import SQLiteStateMachine
from replog.testing import cluster

POLL_SECONDS = 0.01


class Warnings(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.lines: list[str] = []
        self.has_seen_command = threading.Event()

    def emit(self, record: logging.LogRecord) -> None:
        if "innermost call first" in (line := record.getMessage()):
            self.lines.append(line)
            if "first: wait (" in line and f"apply ({__file__}:" in line:
                self.has_seen_command.set()


class Hanging(StateMachine):
    """Each command blocks until `released` is set."""

    def __init__(self, released: threading.Event) -> None:
        self.released = released

    def apply(self, entry: Entry) -> bytes:
        self.released.wait(10)
        return b"%d" % entry.index

    def snapshot(self) -> SnapshotWriter:
        return BytesSnapshot(b"")

    def restore(self, source: BinaryIO) -> None:
        source.read()


class HangingDatabase(SQLiteStateMachine):
    """A command or a query blocks until `warnings` has a line about it, unless it is b"quick"."""

    def __init__(self, warnings: Warnings) -> None:
        self.warnings = warnings

    def execute(self, db, entry):
        self.read(db, entry.payload)
        return b"%d" % entry.index

    def read(self, db, request):
        deadline = time.monotonic() + 5
        while request != b"quick" and not self.reports() and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        return b""

    def reports(self):
        return [each for each in self.warnings.lines if "has been running" in each and f"read ({__file__}:" in each]


@pytest.fixture
def warnings(monkeypatch: pytest.MonkeyPatch) -> Iterator[Warnings]:
    monkeypatch.setattr(watchdog, "_POLL_SECONDS", POLL_SECONDS)
    monkeypatch.setattr(watchdog, "_POLLS_BETWEEN_WARNINGS", 10_000)
    handler = Warnings()
    watchdog.logger.addHandler(handler)
    yield handler
    watchdog.logger.removeHandler(handler)


def watchdogs() -> set[threading.Thread]:
    return {each for each in threading.enumerate() if each.name == "replog-watchdog"}


async def new_watchdog() -> Watchdog:
    return Watchdog("n1", lambda: 0, watchdog.OnlyLogged())


@pytest.mark.slow
def test_a_command_that_hangs_is_logged_with_its_index_and_without_its_data(
    warnings: Warnings, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A slow sync in the same turn may get the first warning.
    monkeypatch.setattr(watchdog, "_POLLS_BETWEEN_WARNINGS", 20)

    async def propose() -> int:
        members = ClusterConfig(cluster_id="test", initial_members={"n1": "127.0.0.1:1"})
        config = NodeConfig(node_id="n1", data_dir=str(tmp_path / "n1"), bind_address="127.0.0.1:0")
        async with Node(members, config, Hanging(warnings.has_seen_command)) as node:
            return int(await node.propose(b"confidential", timeout=30))

    before = watchdogs()
    index = asyncio.run(propose())

    assert warnings.has_seen_command.is_set()
    line = next(each for each in warnings.lines if f"apply ({__file__}:" in each)
    assert line.startswith("n1: the event loop has been stuck for ")
    assert f"applying the log from index {index};" in line
    assert "confidential" not in line
    assert watchdogs() <= before


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["command", "query"])
def test_a_hang_in_the_thread_of_a_sqlite_machine_is_logged_until_it_ends(warnings, tmp_path, monkeypatch, kind):
    monkeypatch.setattr(watchdog, "_POLLS_BETWEEN_WARNINGS", 20)
    machine = HangingDatabase(warnings)

    async def hang():
        members = ClusterConfig(cluster_id="test", initial_members={"n1": "127.0.0.1:1"})
        config = NodeConfig(node_id="n1", data_dir=str(tmp_path / "n1"), bind_address="127.0.0.1:0")
        async with Node(members, config, machine) as node:
            await node.propose(b"quick", timeout=30)
            result = await (node.propose if kind == "command" else node.query)(b"confidential", timeout=30)
            await asyncio.sleep(10 * POLL_SECONDS)
            count = len(warnings.lines)
            await asyncio.sleep(50 * POLL_SECONDS)
            return result, [each for each in warnings.lines[count:] if "has been running" in each]

    result, later = asyncio.run(hang())

    subject = f"the command at index {int(result)}" if kind == "command" else "a query"
    assert [each for each in machine.reports() if each.startswith(f"n1: {subject} has been running for ")]
    assert "confidential" not in "".join(warnings.lines)
    assert not later


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["command", "query"])
def test_the_status_names_a_sqlite_call_for_as_long_as_it_hangs(warnings, tmp_path, kind):
    released = threading.Event()

    class Blocked(SQLiteStateMachine):
        def execute(self, db, entry):
            return self.read(db, entry.payload)

        def read(self, db, request):
            released.wait(30 if request else 0)
            return b""

    async def notes(node, *, are_expected):
        for _ in range(1000):
            report = report_of({"127.0.0.1:1": json.loads(node.status().to_json())})
            if bool(found := [each for each in report.notes if "has been running" in each]) == are_expected:
                break
            await asyncio.sleep(POLL_SECONDS)
        return found

    async def hang():
        members = ClusterConfig(cluster_id="test", initial_members={"n1": "127.0.0.1:1"})
        config = NodeConfig(node_id="n1", data_dir=str(tmp_path / "n1"), bind_address="127.0.0.1:0")
        async with Node(members, config, Blocked()) as node:
            await node.propose(b"", timeout=30)
            call = asyncio.ensure_future((node.propose if kind == "command" else node.query)(b"x", timeout=60))
            during, counts = await notes(node, are_expected=True), node.status().repair_counts
            released.set()
            await asyncio.gather(call, return_exceptions=True)
            return during, counts, await notes(node, are_expected=False)

    [note], counts, later = asyncio.run(hang())

    assert note.startswith("n1: the command at index " if kind == "command" else "n1: a query ")
    assert not counts
    assert not later


def test_a_stall_outside_a_command_is_logged_once_and_without_an_index(warnings: Warnings) -> None:
    async def block() -> None:
        dog = await new_watchdog()
        dog.start()
        deadline = time.monotonic() + 10
        while not warnings.lines and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        time.sleep(15 * POLL_SECONDS)
        dog.stop()

    asyncio.run(block())

    [line] = warnings.lines
    assert f"block ({__file__}:" in line
    assert "applying the log" not in line


def test_a_loop_that_is_not_running_is_not_stuck_and_closing_it_ends_the_thread(warnings: Warnings) -> None:
    before = watchdogs()
    with asyncio.Runner() as runner:
        runner.run(new_watchdog()).start()
        [thread] = watchdogs() - before
        time.sleep(15 * POLL_SECONDS)
        assert not warnings.lines

    thread.join(10)
    assert not thread.is_alive()


def test_a_cluster_in_virtual_time_has_no_watchdog() -> None:
    before = watchdogs()
    with cluster(lambda: Hanging(threading.Event())):
        assert watchdogs() <= before


SUSPENDED = """
import asyncio, os, signal
from replog.node.driver import watchdog

async def main():
    watchdog._POLL_SECONDS = 0.1
    dog = watchdog.Watchdog("n1", lambda: 0, watchdog.OnlyLogged())
    dog.start()
    os.kill(os.getpid(), signal.SIGSTOP)
    await asyncio.sleep(0.3)
    dog.stop()

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no SIGSTOP")
def test_a_suspended_process_is_not_stuck() -> None:
    with subprocess.Popen([sys.executable, "-c", SUSPENDED], stderr=subprocess.PIPE) as process:
        os.waitpid(process.pid, os.WUNTRACED)
        time.sleep(1)
        process.send_signal(signal.SIGCONT)
        assert process.communicate(timeout=30)[1] == b""
    assert process.returncode == 0


UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
import asyncio, threading
from replog.node.driver.watchdog import OnlyLogged, Watchdog

async def main():
    dog = Watchdog("n1", lambda: 0, OnlyLogged())
    dog.start()
    print(threading.active_count())
    dog.stop()

asyncio.run(main())
"""


@pytest.mark.long
def test_no_watchdog_runs_under_gevent() -> None:
    pytest.importorskip("gevent")
    assert subprocess.check_output([sys.executable, "-c", UNDER_GEVENT], timeout=60).strip() == b"1"
