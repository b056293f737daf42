"""A slow read runs in a child process, whose end fails that read alone."""

import gc
import sqlite3
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import pytest

from replog.node.handlers.session import Shared
from replog.sqlite.memory import Measurement
from replog.sqlite.service import jobs, readers, reads
from replog.system.memory import MemoryMeter
from tests.integration.sql.conftest import column

SLOW = "SELECT length(trim(hex(zeroblob(25000))))"
ONE_ENDLESS_CALL = "SELECT instr(printf('%.*c', 30000000, 'a'), printf('%.*cb', 15000000, 'a'))"


@pytest.fixture
def children(monkeypatch):
    """Each child, once it has been sent a read."""
    busy, by_pipe, start, send = SimpleQueue(), {}, readers._Child.__init__, readers.send
    monkeypatch.setattr(readers._Child, "__init__", lambda self: start(self) or by_pipe.update({self.requests: self}))
    monkeypatch.setattr(readers, "send", lambda pipe, *message: send(pipe, *message) or busy.put(by_pipe[pipe]))
    return lambda: busy.get(timeout=60)


@pytest.mark.parametrize(
    ("end", "message"),
    [
        (lambda _, patch: patch.setattr(reads, "WAL_BYTES_MAX", -1), "were written"),
        (lambda _, patch: patch.setattr(jobs, "free_bytes_in", lambda _: -100), "temporary directory"),
        (lambda child, _: child.process.kill(), "ended with status"),
        (lambda child, _: child.requests.close(), "ended with status 0"),  # as when the node is killed
    ],
)
def test_a_read_ends_in_the_middle_of_a_function(end, message, auto, connect, children, monkeypatch):
    with ThreadPoolExecutor() as pool, monkeypatch.context() as patch:
        endless = pool.submit(column, connect(), ONE_ENDLESS_CALL)
        end(child := children(), patch)
        with pytest.raises(sqlite3.OperationalError, match=message):
            endless.result(60)
    assert child.process.poll() is not None
    assert column(auto, SLOW) == [50_000]


@pytest.mark.skipif(sys.platform != "linux", reason="needs a memory limit")
def test_a_row_that_cannot_be_encoded_is_out_of_memory(auto, monkeypatch):
    monkeypatch.setattr(readers.SpareMemory, "measured", lambda *_: Measurement(free_bytes=0))
    with pytest.raises(sqlite3.OperationalError, match="out of memory"):
        auto.execute("SELECT zeroblob(15e6)")


@pytest.fixture
def leave(tmp_path, monkeypatch):
    """Sets the MiB that the node's cgroup has left. List it before the node."""
    if sys.platform != "linux":
        pytest.skip("needs cgroups")

    def leave(mib):
        (tmp_path / "next").write_text(f"total_rss {(1024 - mib) << 20}")
        (tmp_path / "next").replace(tmp_path / "memory.stat")

    (limit := tmp_path / "memory.limit_in_bytes").write_text(str(1024 << 20))
    monkeypatch.setattr("replog.system.memory._cgroups", lambda: [limit])
    monkeypatch.setattr("replog.node.local_state.MemoryMeter", lambda *_, **__: MemoryMeter(0, reads_cgroups=True))
    monkeypatch.setattr(MemoryMeter, "measure", lambda _: None)  # the node itself admits every request
    monkeypatch.setattr("replog.system.memory.PROCESS", tmp_path / "self")  # hides the machine's memory
    leave(600)
    return leave


def test_an_evicted_read_runs_again_and_fails_only_if_memory_stays_short(leave, connect, children, monkeypatch):
    monkeypatch.setattr(readers, "_WAIT_SECONDS_MAX", 0)
    with ThreadPoolExecutor() as pool:
        endless, first = pool.submit(column, connect(), ONE_ENDLESS_CALL), children()
        leave(170)
        second = children()
        leave(10)
        with pytest.raises(sqlite3.OperationalError, match="out of memory"):
            endless.result(60)
    assert first.process.returncode == second.process.returncode == readers.EVICTED


def test_reads_that_lacked_memory_do_not_wait_for_the_one_with_priority(leave, node, connect, monkeypatch):
    failed, run = SimpleQueue(), readers.IsolatedRead.run
    monkeypatch.setattr(readers.IsolatedRead, "run", lambda self: run(self) or failed.put(self))
    leave(20)
    with ThreadPoolExecutor(6) as pool, node.state_machine._dispatcher.reads._children.priority:
        waiting, seen = [pool.submit(column, connect(timeout=60), SLOW) for _ in range(6)], set()
        while len(seen) < len(waiting):  # more than there are threads
            seen.add(failed.get(timeout=60))
        leave(600)
        assert [each.result(60) for each in waiting] == [[50_000]] * 6


def test_a_read_is_capped_beside_others_and_runs_again_with_its_whole_share(leave, node, auto, monkeypatch):
    limits, send = [], readers.send
    monkeypatch.setattr(readers, "send", lambda *message: limits.append(message[-1]) or send(*message))
    node.state_machine._dispatcher.reads._children.memory.evictable.update(range(19))  # their memory is hidden
    assert column(auto, "SELECT length(hex(zeroblob(15e6)))") == [30_000_000]
    assert limits == [(600 << 20) / 21, 300 << 20]


@pytest.mark.parametrize(("mib", "stays"), [(600, True), (60, False)])
def test_a_child_ends_if_the_node_needs_its_memory_to_send_the_row(mib, stays, leave, auto, children, monkeypatch):
    monkeypatch.setattr(readers.SpareMemory, "measured", lambda *_: Measurement(200e6, 80e6))  # with the child's
    leave(mib)
    assert column(auto, "SELECT zeroblob(14e6)") == [bytes(14_000_000)]
    assert (children().process.poll() is None) == stays


def test_a_delivered_result_is_freed_without_the_garbage_collector(auto, monkeypatch):
    freed, deliver = threading.Event(), jobs.Job.deliver

    def watched(job, work):
        if work.result():
            weakref.finalize(work, freed.set)
        deliver(job, work)

    monkeypatch.setattr(jobs.Job, "deliver", watched)
    gc.disable()
    try:
        assert column(auto, SLOW) == [50_000]
        assert freed.wait(20)
    finally:
        gc.enable()


def test_a_child_is_reused_replaced_and_stopped_with_its_node(node, auto, children):
    assert column(auto, SLOW) == column(auto, SLOW)
    first = children()
    assert first is children()
    first.process.kill()
    first.process.wait()
    assert column(auto, SLOW) == [50_000]
    node.stop()
    assert children().process.poll() is not None


@pytest.mark.parametrize(
    "change", [(sys, "executable", "uwsgi"), (sys, "executable", "/missing/python"), (readers, "GREETING", b"older")]
)
def test_a_program_that_cannot_start_a_child_reads_in_a_thread(change, auto, monkeypatch, caplog):
    monkeypatch.setattr(*change)
    assert column(auto, SLOW) == column(auto, SLOW) == [50_000]
    assert caplog.text.count("no memory limit") == 1


def test_large_reads_wait_in_their_clients_while_memory_is_short(connect, monkeypatch):
    def length(connection):
        return connection.execute("SELECT length(?)", [bytes(2_000_000)]).fetchone()[0]

    held, charge = [], Shared.charge_read
    monkeypatch.setattr(Shared, "charge_read", lambda self, *both: charge(self, *both) or held.append(self.reads.used))
    monkeypatch.setattr("replog.replica.memory.Memory.can_grow", lambda _, size: size < 16_000_000)
    with ThreadPoolExecutor(4) as pool:
        assert [*pool.map(length, [connect(timeout=60) for _ in range(4)])] == [2_000_000] * 4
    assert 2_000_000 < max(held) < 4_000_000


def test_a_read_notices_that_a_new_view_calls_printf(auto):
    """A quick read limits the length of values, and `printf` would then return NULL."""
    assert auto.execute("SELECT count(*) FROM t").fetchall() == [(0,)]
    auto.execute("CREATE VIEW padded AS SELECT printf('%40000d', 1) AS text")
    assert auto.execute("SELECT length(text) FROM padded").fetchall() == [(40000,)]
