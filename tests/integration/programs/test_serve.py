"""`replog serve MACHINE`: a state machine out of the current directory, as a process."""

import os
import platform
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from replog import ReplogClient
from replog.server.local import free_ports
from tests import ROOT

pytestmark = [pytest.mark.long, pytest.mark.slow]

TALLY = """
from replog import BytesSnapshot, StateMachine

class Tally(StateMachine):
    value = 0

    def apply(self, entry):
        self.value += int(entry.payload)
        return b"%d" % self.value

    def snapshot(self):
        return BytesSnapshot(b"%d" % self.value)

    def restore(self, source):
        self.value = int(source.read())
"""


def serve(directory: Path, machine: str, port: int, *, joins: bool = False) -> subprocess.Popen[str]:
    """A cluster of one, configured by the environment alone. `joins`: it waits for another."""
    clean = {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}
    address = f"127.0.0.1:{port}"
    node = {
        "NODE_ID": "n1",
        "DATA_DIR": "data",
        "BIND_ADDRESS": address,
        "INITIAL_MEMBERS": f"n1={address}",
        "ELECTION_TIMEOUT_TICKS_MIN": "20",
        "INSECURE": "true",
    }
    if joins:
        del node["INITIAL_MEMBERS"]
    return subprocess.Popen(
        [sys.executable, "-m", "replog_program", "serve", machine],
        cwd=directory,
        env={**clean, "PYTHONPATH": str(ROOT), **{f"REPLOG_{name}": value for name, value in node.items()}},
        stderr=subprocess.PIPE,
        text=True,
    )


async def test_a_class_of_the_current_directory_is_served_until_sigterm(tmp_path: Path) -> None:
    (tmp_path / "tally_of_test.py").write_text(TALLY)
    port = free_ports(1)[0]

    with serve(tmp_path, "tally_of_test:Tally", port) as process:
        try:
            async with ReplogClient([f"127.0.0.1:{port}"]) as client:
                assert await client.propose_many([b"3", b"4"], timeout=40) == [b"3", b"7"]
        finally:
            process.send_signal(signal.SIGTERM)
        _, said = process.communicate(timeout=20)

    assert process.returncode == 0, said
    assert "n1: stopped" in said


def test_a_node_without_a_cluster_says_what_it_waits_for(tmp_path: Path) -> None:
    with serve(tmp_path, "kv", free_ports(1)[0], joins=True) as process:
        try:
            assert process.stderr is not None
            said = next((line for line in process.stderr if "not a member" in line), "")
        finally:
            process.send_signal(signal.SIGTERM)
            process.communicate(timeout=20)

    assert "not a member of a cluster yet: add it with `replog member add-learner " in said


@pytest.mark.parametrize(
    ("machine", "says"),
    [
        ("nonsense", "replog: MACHINE: found 'nonsense', allowed: module:Class of your state machine, or kv or sql"),
        (
            "nowhere_of_test:Tally",
            "replog: state machine: found 'nowhere_of_test:Tally', allowed: a module that is installed, or is in ",
        ),
    ],
)
def test_a_wrong_name_is_one_line_and_exit_code_2(tmp_path: Path, machine: str, says: str) -> None:
    with serve(tmp_path, machine, free_ports(1)[0]) as process:
        _, said = process.communicate(timeout=40)

    assert process.returncode == 2
    assert said.startswith(says)
    assert said.count("\n") == 1
    assert list(tmp_path.iterdir()) == []


PRINTS_ITS_HEAPS = """
import ctypes, threading

class Heaps(Tally):
    def apply(self, entry):
        thread = threading.Thread(target=lambda: (bytearray(10_000), ctypes.CDLL(None).malloc_stats()))
        thread.start()
        thread.join()
        return b""
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other allocators have no arenas")
@pytest.mark.parametrize("setting", ["", "MALLOC_ARENA_MAX=2", "GLIBC_TUNABLES=glibc.malloc.arena_max=2"])
async def test_the_threads_share_one_heap_unless_the_operator_has_chosen(setting, tmp_path, monkeypatch):
    for name in ("MALLOC_ARENA_MAX", "GLIBC_TUNABLES"):
        monkeypatch.delenv(name, raising=False)
    if setting:
        monkeypatch.setenv(*setting.split("=", 1))
    (tmp_path / "heaps.py").write_text(TALLY + PRINTS_ITS_HEAPS)
    port = free_ports(1)[0]

    with serve(tmp_path, "heaps:Heaps", port) as process:
        try:
            async with ReplogClient([f"127.0.0.1:{port}"]) as client:
                await client.propose(b"", timeout=40)
        finally:
            process.send_signal(signal.SIGTERM)
        _, said = process.communicate(timeout=20)

    assert len({line for line in said.splitlines() if line.startswith("Arena ")}) == (2 if setting else 1), said


WITH_SERVICE = (
    TALLY
    + """
import asyncio, sys, time
from replog.service import Service

class Served(Tally):
    def node_services(self, context):
        return [Mine(context)]
"""
)
STUBBORN = """
import atexit
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from replog.server import event_loop

event_loop._CLOSE_SECONDS_MAX = 2
atexit.register(print, "atexit has run", file=sys.stderr)


def upload():
    with suppress(RuntimeError):  # an executor refuses work once the interpreter exits
        pool = ThreadPoolExecutor(1)
        while True:
            pool.submit(time.sleep, 0.05).result()
    print("the thread has finished", file=sys.stderr)


class Mine(Service):
    async def run(self):
        self.task = asyncio.create_task(asyncio.to_thread(upload))
        while True:
            try:
                await asyncio.sleep(3600)
            except BaseException:
                pass
"""
TIDY = """
class Mine(Service):
    async def run(self):
        try:
            await asyncio.sleep(3600)
        finally:
            await asyncio.sleep(2)
            print("the clean-up has finished", file=sys.stderr)
"""
LEAVING = """
class Mine(Service):
    async def run(self):
        asyncio.get_running_loop().call_later(0.1, sys.exit, 3)
        await asyncio.sleep(3600)
"""
FAILING = """
class Mine(Service):
    async def start(self):
        open("licence.key")
"""


@pytest.mark.parametrize(
    ("service", "lines"),
    [
        (STUBBORN, ["run: it has ignored its cancellation", "the thread has finished", "atexit has run"]),
        (TIDY, ["the clean-up has finished"]),
    ],
    ids=["stubborn", "tidy"],
)
async def test_the_exit_waits_for_a_clean_up_but_not_for_a_task_that_goes_on(tmp_path, service, lines):
    (tmp_path / "app.py").write_text(WITH_SERVICE + service)
    port = free_ports(1)[0]

    with serve(tmp_path, "app:Served", port) as process:
        try:
            async with ReplogClient([f"127.0.0.1:{port}"]) as client:
                assert await client.propose(b"3", timeout=40) == b"3"
            process.send_signal(signal.SIGTERM)
            _, said = process.communicate(timeout=60)
        finally:
            process.kill()

    assert process.returncode == 0, said
    assert [line for line in lines if line not in said] == []


GROWING = """
import atexit, gc

class Cycle:
    def __del__(self):
        print("the garbage is finalized", file=sys.stderr)

class Growing(Tally):
    def apply(self, entry):
        Growing.record = self.record = [entry.index]
        garbage = Cycle()
        garbage.itself = garbage
        return b""

@atexit.register
def report():
    print("the state is searched:", any(each is Growing.record for each in gc.get_objects()), file=sys.stderr)
"""


async def test_the_exit_finalizes_garbage_but_does_not_search_the_state_again_and_again(tmp_path):
    (tmp_path / "app.py").write_text(WITH_SERVICE + GROWING)
    port = free_ports(1)[0]

    with serve(tmp_path, "app:Growing", port) as process:
        try:
            assert any("this is replog" in line for line in process.stderr)
            async with ReplogClient([f"127.0.0.1:{port}"]) as client:
                await client.propose(b"", timeout=40)
            process.send_signal(signal.SIGTERM)
            said = process.stderr.read()
        finally:
            process.kill()

    assert "the state is searched: False" in said
    assert "the garbage is finalized" in said


def test_the_application_can_end_the_process_outside_its_hooks(tmp_path):
    (tmp_path / "app.py").write_text(WITH_SERVICE + LEAVING)

    with serve(tmp_path, "app:Served", free_ports(1)[0]) as process:
        _, said = process.communicate(timeout=60)

    assert process.returncode == 3, said


def test_a_service_that_fails_to_start_is_named(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(WITH_SERVICE + FAILING)

    with serve(tmp_path, "app:Served", free_ports(1)[0]) as process:
        _, said = process.communicate(timeout=60)

    assert process.returncode == 2
    assert said.splitlines()[-1].startswith("replog: the state machine failed in Mine.start: FileNotFoundError")
