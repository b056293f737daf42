"""Import paths, attributes and arguments of earlier releases do what they did."""

import contextlib
import dataclasses
import importlib
import json
import pickle
import pkgutil
import sys
import warnings

import pytest
from prometheus_client import generate_latest

import replog
import replog.blocking
from replog import wal
from replog.client.cluster_report import report_of
from replog.compat.storage import PersistFault
from replog.deprecated.imports import MODULES, NAMES, REMOVED, SILENT_MODULES
from replog.deprecated.metrics import OLD_METRICS
from replog.filesystem import OS_FILE_SYSTEM
from replog.kv import KeyValueStore, Range, Transaction
from replog.storage.data_directory import DiskStorage
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.interface import Write
from replog.storage.snapshots.store import verify_file
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster
from replog.testing.simulator.run import Plan
from replog.testing.simulator.run import run as simulate
from replog.testing.simulator.workload import KvMachine
from tests.compat.support import deprecated
from tests.compat.test_identity import identity
from tests.unit.raft.support import CONFIG, members


@pytest.mark.parametrize(("old", "new"), MODULES.items())
def test_a_moved_module_has_the_names_of_its_successor(old, new, monkeypatch):
    with warnings.catch_warnings(action="ignore"):  # its parent may have moved too
        importlib.import_module(old.rpartition(".")[0])
    monkeypatch.delitem(sys.modules, old, raising=False)
    with deprecated(f"use {new}"):
        module = importlib.import_module(old)
    current = importlib.import_module(new)
    assert module.__all__
    assert all(getattr(module, name) is getattr(current, name) for name in module.__all__)
    assert not hasattr(module, "no_such_name")


@pytest.mark.parametrize(("old", "new"), SILENT_MODULES.items())
def test_a_module_that_a_release_recommended_imports_without_a_warning(old, new, monkeypatch):
    monkeypatch.delitem(sys.modules, old, raising=False)
    with warnings.catch_warnings(action="error"):
        module, current = importlib.import_module(old), importlib.import_module(new)
        names = [name for name in module.__all__ if f"{old}.{name}" not in SILENT_MODULES]
        assert all(getattr(module, name) is getattr(current, name) for name in names)


def test_a_pickled_error_of_an_overdue_query_still_loads():
    error = pickle.loads(b"creplog.query_deadline\nQueryOverdue\n(Vtoo slow\ntR.")
    assert isinstance(error, replog.errors.DeadlineExceeded)


@pytest.mark.parametrize(("old", "new"), NAMES.items())
def test_a_moved_name_is_the_same_object(old, new):
    module, _, name = old.rpartition(".")
    with warnings.catch_warnings(action="ignore"):  # a deprecated module warns at its first import
        holder = importlib.import_module(module)
    with deprecated(old):
        found = getattr(holder, name)
    assert found is pkgutil.resolve_name(new)


def test_import_statements_warn_at_their_own_line(monkeypatch):
    monkeypatch.delitem(sys.modules, "replog.snapshot", raising=False)
    with deprecated("replog.storage.snapshots.store"):
        from replog.snapshot import verify_file
    with deprecated("replog.storage.data_directory"):
        from replog.storage import DiskStorage
    assert (verify_file.__name__, DiskStorage.__name__) == ("verify_file", "DiskStorage")


@pytest.mark.parametrize(("old", "advice"), REMOVED.items())
def test_an_old_transport_imports_and_refuses_to_be_used_with_the_same_advice(old, advice):
    with deprecated(advice):
        transport = pkgutil.resolve_name(old)
    with pytest.raises(NotImplementedError, match=advice):
        transport("identity", limits=None)


def test_entry_kind_session_and_with_member():
    with deprecated("SYSTEM"):
        assert replog.EntryKind.SESSION is replog.EntryKind(4)
    member = replog.Member(address="a:1")
    with deprecated("replace"):
        assert replog.Membership(voters=("a",)).with_member("a", member).members == {"a": member}


def test_look_evaluates_a_read_only_transaction():
    store, transaction = KeyValueStore(), Transaction([], [Range(key=b"key")])
    with deprecated("evaluate"):
        assert store.look(transaction) == store.evaluate(transaction)


def test_write_frames_does_not_sync_and_vouched_sequence_is_checked(tmp_path):
    path = str(tmp_path / "wal")
    wal.create(path)
    with wal.open(path, sync=wal.ImmediateSync()) as log:
        with deprecated("append_frames"):
            first = log.write_frames(*log.codec.encode_batch([b"a", b"b"]))
        with deprecated("next_sequence"):
            assert (log.durable_sequence, log.written_sequence) == (first, first + 2)
    with deprecated("durable_sequence"):
        log = wal.open(path, vouched_sequence=first + 2)
    with log:
        assert log.read(first + 1) == b"b"
    with pytest.raises(wal.WalDamaged), deprecated("durable_sequence"):
        wal.open(path, vouched_sequence=first + 3)
    with pytest.raises(TypeError, match="both"):
        wal.open(path, vouched_sequence=1, durable_sequence=1)


@virtual_time
async def test_old_status_fields_and_metrics_have_the_values_of_their_successors():
    async with VirtualCluster(KeyValueStore) as cluster:
        node = cluster.nodes[await cluster.leader()]
        status = dataclasses.replace(node.status(), bootstrap_pending="why")
        lines = generate_latest(node.registry).decode().splitlines()
    with deprecated("fenced_by_epoch"):
        status = dataclasses.replace(status, shut_out_by_epoch=3)
    with deprecated("fenced_by_epoch"):
        assert status.shut_out_by_epoch == status.fenced_by_epoch == 3
    with deprecated("bootstrap_pending"):
        assert status.founding == "why"
    sent = json.loads(status.to_json())
    rows = report_of({"a:1": sent}).as_json()["nodes"]
    for fields in (sent, next(row for row in rows if row["node"] == status.node_id)):
        assert (fields["fenced_by_epoch"], fields["shut_out_by_epoch"], fields["founding"]) == (3, 3, "why")
    samples = dict(line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
    assert float(samples["replog_transport_direct_connects_total"]) >= 2
    assert all(samples[f"{old}_total"] == samples[f"{new}_total"] for new, old in OLD_METRICS.items())


@virtual_time
async def test_idempotent_is_accepted():
    async with VirtualCluster(KeyValueStore) as cluster:
        client, put = cluster.client(), replog.kv.commands.encode_put(b"k", b"v")
        with deprecated("exactly once"):
            first = await client.propose(put, idempotent=True)
        with deprecated("exactly once"):
            (second,) = await client.propose_many([put], idempotent=False)
        await client.close()
    assert [int.from_bytes(each, "little") for each in (first, second)] == [2, 3]


def test_a_founder_waits_until_it_is_told_to_found_the_cluster():
    given = {"draw_timeout": lambda: 10, "hard_state": replog.raft.HardState(), "membership": members(("1", "2", "3"))}
    with deprecated("is_initial_member"):
        core = replog.raft.RaftCore(replog.raft.CoreConfig(node_id="1", **CONFIG), **given, is_founder=True)
    with deprecated("waits_for_initial_members"):
        assert core.waits_for_founders
    with deprecated("bootstrap"):
        core.found()
    assert not core.waits_for_initial_members
    with deprecated("Ready.reads"):
        assert core.awaits_round is False
    with deprecated("receive"):
        assert core.append_next(object()) is None


def batch_of(*commands):
    return EntryFrameCodec.of(replog.ClusterConfig()).encode(1, 1, replog.EntryKind.COMMAND, commands)


def test_export_snapshot_writes_a_file_that_verifies(tmp_path):
    config = replog.NodeConfig(node_id="n1", data_dir=tmp_path / "n1")
    with contextlib.closing(DiskStorage.open_for(replog.ClusterConfig(), config)) as storage:
        storage.persist(Write(hard_state=replog.raft.HardState(term=1), frames=(batch_of(b"a"),)))
        meta = replog.SnapshotMeta(index=1, term=1, membership=members(("n1",)))
        meta = storage.write_snapshot(meta, replog.BytesSnapshot(b"state"))
        with deprecated("replog snapshot export"):
            storage.export_snapshot(meta, str(tmp_path / "copy"))
        with deprecated("repairs"):
            assert (storage.damaged_snapshots, storage.log_recovery.cut_at) == ((), None)
    assert verify_file(OS_FILE_SYSTEM, str(tmp_path / "copy")).meta == meta


def test_fail_next_keeps_a_part_of_the_write():
    disk, config = replog.testing.MemoryDisk(), replog.NodeConfig(node_id="n1", data_dir="unused")
    storage = replog.testing.MemoryStorage.open(disk, replog.ClusterConfig(), config)
    with deprecated("persist"):
        storage.fail_next(PersistFault(error=replog.errors.StorageFailed("planted"), keeps_entries=1))
    for _ in range(2):
        with pytest.raises(replog.errors.StorageFailed, match="planted"):
            storage.persist(Write(frames=(batch_of(b"a", b"b"),)))
    assert (disk.last_index, storage.persists) == (1, 0)


class StorageOfAnEarlierRelease:
    def __init__(self, cluster, config):
        self._inner = replog.testing.MemoryStorage.open(replog.testing.MemoryDisk(), cluster, config)

    def __getattr__(self, name):
        if name in ("repairs", "trailing_index"):
            raise AttributeError(name)
        return getattr(self._inner, name)


async def test_an_own_storage_without_the_newer_members_still_compacts_its_log():
    cluster = replog.ClusterConfig(initial_members={"n1": "127.0.0.1:0"})
    config = replog.NodeConfig(node_id="n1", data_dir="unused", trailing_entries=2)
    node = replog.Node(cluster, config, KeyValueStore(), open_storage=StorageOfAnEarlierRelease)
    with deprecated("without repairs and trailing_index"):
        await node.start()
    try:
        await node.propose_many([replog.kv.commands.encode_put(b"k", b"v")] * 10)
        await node.take_snapshot()
        assert node.status().first_index > 1
    finally:
        await node.stop()


@pytest.mark.parametrize("name", ["space", "repairer", "suspects", "join_record"])
async def test_an_own_storage_may_have_any_further_attribute(name):
    def open_storage(cluster, config):
        storage = replog.testing.MemoryStorage.open(replog.testing.MemoryDisk(), cluster, config)
        setattr(storage, name, "the application's")
        return storage

    cluster = replog.ClusterConfig(initial_members={"n1": "127.0.0.1:0"})
    config = replog.NodeConfig(node_id="n1", data_dir="unused")
    async with replog.Node(cluster, config, KeyValueStore(), open_storage=open_storage) as node:
        await node.propose(replog.kv.commands.encode_put(b"k", b"v"), timeout=30)
        assert node.state_machine.versions.live(b"k").value == b"v"


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_the_store_workloads_of_62e0f62_are_part_of_the_installed_package():
    names = (
        "Channel",
        "ChannelFailed",
        "EtcdStore",
        "NativeStore",
        "Refused",
        "SharedKeys",
        "Store",
        "Talk",
        "Unclear",
    )
    for name in names:
        assert pkgutil.resolve_name(f"replog.testing.stores:{name}").__module__.startswith("replog.")


def test_the_handshake_is_still_validated_under_its_former_method_names():
    caller, member = identity("a"), identity("b")
    with deprecated("validate_hello"):
        assert member.judge(caller.hello("b")) is None
    with deprecated("validate_hello"):
        assert member.judge(identity("a", cluster_id="other").hello("b")) is not None
    with deprecated("validate_accepted"), pytest.raises(replog.errors.PeerRefused):
        caller.judge_accepted(member.accepted(), "c")


def test_a_simulator_plan_keeps_its_former_fields():
    with deprecated("replog.testing.simulator"):
        from replog.testing.simulator.world.faults import Weather
    with deprecated("use fault"):
        plan = dataclasses.replace(Plan(seed=1, weather=Weather(nodes=1)), storm_seconds=0.1, heals=False)

    assert (plan.faults.nodes, plan.fault_seconds) == (1, 0.1)
    with deprecated("use faults"):
        assert simulate(plan).weather == plan.weather == plan.faults


def test_malformed_commands_can_still_be_disabled_as_rubbish():
    with deprecated("malformed="):
        report = replog.testing.check_state_machine(KvMachine, [b"1 put k v"], rubbish=False, seeds=0, processes=False)

    assert report.commands == 1


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        ("quickest_majority_after", "thrifty_after_requests", 3),
        ("announce_commit_at_once", "announce_commit_immediately", False),
    ],
)
def test_a_core_takes_its_settings_under_their_former_names(old, new, value):
    with pytest.warns(DeprecationWarning, match=new):
        config = dataclasses.replace(replog.raft.CoreConfig(node_id="n1"), **{old: value})
    with pytest.warns(DeprecationWarning, match=new):
        assert getattr(config, old) == getattr(config, new) == value


def test_an_inspection_keeps_the_former_name_of_its_corruption(tmp_path):
    (tmp_path / f"{1:020}.wal").write_bytes(b"not a segment" * 10)
    inspection = replog.wal.inspect(OS_FILE_SYSTEM, str(tmp_path), replog.wal.WalOptions())
    with pytest.warns(DeprecationWarning, match="corruption"):
        assert inspection.damage == inspection.corruption != ()
