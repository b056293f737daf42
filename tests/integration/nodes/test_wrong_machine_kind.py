"""A data directory that is started with the wrong kind of state machine."""

import os
import re
import subprocess
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest

from replog import BytesSnapshot, ClusterConfig, CommandFailed, NodeConfig, ReplogError, StateMachine
from replog.blocking import Node
from replog.cli.main import run
from replog.filesystem import OS_FILE_SYSTEM
from replog.kv import DiskKeyValueStore, KeyValueStore, commands
from replog.objects import Counter
from replog.server.local import LocalCluster, NodeNotStarted
from replog.sqlite import SQLiteStateMachine, SQLService, dbapi, protocol
from replog.storage.outcomes import OutcomesFile
from tests import ROOT

pytestmark = pytest.mark.slow


class Sum(StateMachine):
    value = 0

    def apply(self, entry):
        self.value += int(entry.payload)
        return b"%d" % self.value

    def snapshot(self):
        return BytesSnapshot(b"%d" % self.value)

    def restore(self, source):
        self.value = int(source.read())


class Table(SQLiteStateMachine):
    schema = "".join(f"CREATE TABLE t{number} (x /* {'several pages ' * 50} */);" for number in range(20))

    def execute(self, db, entry):
        return b"%d" % db.execute("INSERT INTO t0 VALUES (?)", [["row"].index(entry.payload.decode())]).lastrowid

    def read(self, db, request):
        return b""


class Wrapper(StateMachine):
    def __init__(self):
        self.inner = KeyValueStore()

    def apply(self, entry):
        return self.inner.apply(entry)

    def snapshot(self):
        return self.inner.snapshot()

    def restore(self, source):
        self.inner.restore(source)


NAMES = {
    KeyValueStore: "the key-value store",
    DiskKeyValueStore: "the key-value store",
    SQLService: "the SQL service",
    Counter: "replicated objects",
    Table: "a SQLiteStateMachine",
    Sum: "a custom StateMachine",
}


def node_of(machine, directory, **settings):
    config = NodeConfig(
        node_id="n1", data_dir=directory, preallocate=False, disk_reserve_bytes=0, insecure=True, **settings
    )
    return Node(ClusterConfig(initial_members={"n1": "127.0.0.1:0"}), config, machine())


def write(node, machine):
    """Return the number of writes so far."""
    if machine is Counter:
        return node.call(Counter().add, 1)
    if machine is SQLService:
        with closing(dbapi.connect(node.bound_address, tls="", isolation_level=None)) as db:
            db.execute("CREATE TABLE IF NOT EXISTS t (x)")
            return db.execute("INSERT INTO t VALUES (1)").lastrowid
    if machine in (Sum, Table):
        return int(node.propose(b"1" if machine is Sum else b"row"))
    return commands.decode_revision(node.propose(commands.encode_put(b"k", b"v"))) - 1


def fill(machine, directory, ending):
    if ending == "kill":
        program = f"from {__name__} import *; fill({machine.__name__}, sys.argv[1], 'exit')"
        machine()  # an engine that is not installed skips the test
        subprocess.run([sys.executable, "-c", program, directory], cwd=ROOT, check=True, timeout=200)
        return
    with node_of(machine, directory) as node:
        write(node, machine)
        outcomes, index = OutcomesFile(OS_FILE_SYSTEM, str(directory)), node.read_barrier()
        while isinstance(node.state_machine, KeyValueStore) and all(mark.index < index for mark in outcomes.load()):
            time.sleep(0.01)  # it records its outcomes at the next tick
        if ending == "snapshot":
            node.take_snapshot()
        if ending == "exit":
            os._exit(0)
    if ending == "checkpoint":  # a new cluster would write a full snapshot before it raises its version
        with node_of(machine, directory, snapshot_entries=1) as node:
            while node.status().snapshot_index < index:
                time.sleep(0.01)


def data_in(directory):
    return {path: path.read_bytes() for path in Path(directory).glob("*/**/*") if path.is_file()}


def is_refused(right, wrong, ending):
    """An application's class may be meant to take over a checkpoint, or to replay its log."""
    has_files = (right is SQLService and ending != "kill") or (right is DiskKeyValueStore and ending == "checkpoint")
    takes_over = (wrong is Table and has_files) or (right, wrong, ending) == (Table, Sum, "checkpoint")
    return NAMES[right] != NAMES[wrong] and not takes_over


@pytest.mark.parametrize(
    "ending", ["stop", *(pytest.param(each, marks=pytest.mark.long) for each in ("kill", "snapshot", "checkpoint"))]
)
@pytest.mark.parametrize("right", NAMES)
@pytest.mark.parametrize("is_recorded", [True, pytest.param(False, marks=pytest.mark.long)])
def test_each_wrong_kind_is_named_and_the_right_one_then_has_all_data(is_recorded, right, ending, tmp_path):
    fill(right, tmp_path, ending)
    if not is_recorded:
        (tmp_path / "machine_kind").unlink()

    for wrong in (each for each in NAMES if is_refused(right, each, ending)):
        before = data_in(tmp_path)
        started = f"the class {wrong.__name__}" if wrong in (Sum, Table) else NAMES[wrong]
        with pytest.raises(ReplogError) as raised, node_of(wrong, tmp_path):
            pytest.fail(f"{wrong.__name__} has started")
        assert f"holds the data of {NAMES[right]}, but the node was started with {started}." in str(raised.value)
        if wrong not in (Sum, Table):
            assert "deterministic" not in str(raised.value)
            assert ending == "kill" or data_in(tmp_path) == before

    with node_of(right, tmp_path) as node:
        assert write(node, right) == 2


@pytest.mark.parametrize("right", [SQLService, DiskKeyValueStore])
def test_a_class_that_ignores_the_data_takes_over_only_once_it_is_accepted(right, tmp_path):
    fill(right, tmp_path, "checkpoint")
    (tmp_path / "outcomes").unlink(missing_ok=True)  # a mark after the checkpoint would refuse the start

    with pytest.raises(ReplogError, match=f"holds the data of {NAMES[right]}.*replog accept"):
        node_of(Table, tmp_path).start()

    with node_of(right, tmp_path) as node:
        assert write(node, right) == 2
    (tmp_path / "outcomes").unlink(missing_ok=True)
    assert run(["accept", str(tmp_path)]) == 0
    for _ in range(2):
        with node_of(Table, tmp_path) as node:
            assert node.read_barrier()


@pytest.mark.parametrize(
    ("first", "then"),
    [
        (KeyValueStore, DiskKeyValueStore),
        (DiskKeyValueStore, KeyValueStore),
        (KeyValueStore, Wrapper),
        (DiskKeyValueStore, Wrapper),
        (Wrapper, KeyValueStore),
        *((each, type("Renamed", (each,), {})) for each in (KeyValueStore, SQLService, Table, Sum)),
    ],
)
def test_another_class_for_the_same_data_starts(first, then, tmp_path):
    fill(first, tmp_path, "stop")
    with node_of(then, tmp_path) as node:
        assert write(node, first) == 2


def test_a_switch_from_sqlite_to_memory_replays_the_log(tmp_path):
    class Rows(Sum):
        def apply(self, entry):
            self.value += 1
            return b"%d" % self.value

    fill(Table, tmp_path, "checkpoint")
    with node_of(Rows, tmp_path) as node:
        assert write(node, Table) == 2


def test_without_recorded_outcomes_a_class_that_ignores_the_data_is_refused(tmp_path):
    fill(KeyValueStore, tmp_path, "stop")
    (tmp_path / "outcomes").unlink()  # the first releases did not write it

    with pytest.raises(ReplogError, match="holds the data of the key-value store"):
        node_of(Sum, tmp_path).start()

    with node_of(KeyValueStore, tmp_path) as node:
        assert write(node, KeyValueStore) == 2


def test_a_recorded_kind_is_not_guessed_from_data_that_looks_like_another(tmp_path):
    class Lookalike(Sum):
        def snapshot(self):
            return BytesSnapshot(b"RKV, which `restore` cannot read")

    with node_of(Lookalike, tmp_path) as node:
        node.propose(b"1")
        node.take_snapshot()

    with pytest.raises(ReplogError, match="invalid literal") as raised:
        node_of(Lookalike, tmp_path).start()
    assert "wrong kind" not in str(raised.value)


def test_a_directory_without_a_valid_record_gets_one_only_from_the_right_kind(tmp_path):
    fill(KeyValueStore, tmp_path, "stop")
    record = (path := tmp_path / "machine_kind").read_bytes()
    path.write_bytes(b"corrupt")

    with pytest.raises(ReplogError, match="wrong kind"):
        node_of(Sum, tmp_path).start()
    assert path.read_bytes() == b"corrupt"

    with node_of(KeyValueStore, tmp_path):
        assert path.read_bytes() == record


def test_a_directory_without_commands_may_change_its_kind(tmp_path, caplog):
    with node_of(SQLService, tmp_path) as node:
        node.read_barrier()
    for count in (1, 2):
        with node_of(KeyValueStore, tmp_path) as node:
            assert write(node, KeyValueStore) == count
    assert "the data of" not in caplog.text


@pytest.mark.parametrize("machine", NAMES)
def test_commands_from_the_wrong_kind_of_client_do_not_prevent_a_restart(machine, tmp_path):
    foreign = commands.encode_put(b"k", b"v") if machine is SQLService else protocol.pack(b"x" * 16, protocol.Hello())
    with node_of(machine, tmp_path) as node, suppress(CommandFailed):
        node.propose(foreign)
    with node_of(machine, tmp_path) as node:
        assert write(node, machine) == 1


@pytest.mark.long
async def test_a_served_node_starts_with_the_advised_command(tmp_path):
    with LocalCluster.create(str(tmp_path), 1) as cluster:
        plain = cluster.command

        async def serve(*machine):
            cluster.command = (*plain, *machine)
            cluster.start_all()
            await cluster.wait_serving()
            return closing(dbapi.connect(cluster.addresses[0], tls="", isolation_level=None))

        with await serve("sql") as db:
            db.execute("CREATE TABLE t AS SELECT 7")
        cluster.kill("n1")
        with pytest.raises(NodeNotStarted, match="holds the data of the SQL service") as raised:
            await serve()
        with await serve(re.search(r"`replog serve (\w+)`", str(raised.value))[1]) as db:
            assert db.execute("SELECT * FROM t").fetchall() == [(7,)]
