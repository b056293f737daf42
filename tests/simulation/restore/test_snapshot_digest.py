"""A state that is restored from a snapshot is compared with the digest that it had."""

import asyncio
import json
import re
from contextlib import suppress
from types import SimpleNamespace

import pytest

import replog
from replog import BytesSnapshot, StateMachine
from replog.errors import ApplicationOutdated, IncompatibleSchema, ReplayDiverged
from replog.replica.application import Application
from replog.replica.application.code_change import OwnCode
from replog.replica.application.failures import Failures
from replog.replica.application.snapshot_digest import DigestBudget
from replog.replica.audit.digester import Digester
from replog.statemachine.digests import Digest, finish
from replog.storage.acceptance import AcceptanceFile
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster, run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import repairs, until
from tests.simulation.restore.test_other_code import back_up, restore_all
from tests.simulation.rollout.shop import PRICES, Shops, as_custom, as_object, as_sqlite
from tests.support.sweeps import sweep

pytestmark = pytest.mark.slow
COMPACTING = {"segment_bytes_max": 4096, "trailing_entries": 0, "trailing_bytes": 0, "snapshots_retained": 1}
KEPT = "data/replaced/mismatched.snap"
_LOADER = "replog.replica.application.loader"


class Store(StateMachine):
    def __init__(self, bug):
        self.bug, self.keys, self.revision = bug, {}, 0

    def apply(self, entry):
        self.keys[entry.payload.decode()] = None
        self.revision += 1
        return b"%d" % self.revision

    def snapshot(self):
        state = [self.keys, 0 if self.bug == "snapshot" else self.revision]
        return BytesSnapshot(json.dumps(state, sort_keys=self.bug == "order").encode())

    def restore(self, source):
        self.keys, revision = json.load(source)
        self.revision = 0 if self.bug == "restore" else revision

    def state_digest(self):
        return repr((self.keys, self.revision, self.bug == "other digest")).encode()


def stores(bug, count=1, **options):
    """The code version "old" has the bug, and "fixed" does not."""
    return Shops(lambda price: Store(bug if price == PRICES["old"] else ""), count, **options)


async def restart(cluster, version="old"):
    await cluster.stop()
    await cluster.deploy(version)
    await cluster.ready()


def mismatches(node):
    return repairs(node).get("snapshot_mismatch", 0)


async def is_refused(cluster, version):
    await cluster.stop()
    for name in cluster.names:
        cluster.versions[name] = version
        with pytest.raises(ApplicationOutdated, match=r"'the state digest' differs.*mismatched\.snap"):
            await cluster.start(name)


async def an_omitted_field(count):
    async with stores("snapshot", count, **COMPACTING) as cluster:
        await cluster.nodes["n1"].propose_many([b"k" * 200] * 49)
        await cluster.advance(1)

        await is_refused(cluster, "old")
        await is_refused(cluster, "fixed")  # no code can read what the snapshot lacks

        for disk in cluster.disks.values():
            for name in disk.list("data/snapshots"):
                disk.remove(f"data/snapshots/{name}")
        cluster.accept("n1")
        await restart(cluster, "fixed")
        await restart(cluster, "fixed")
        assert int(await cluster.nodes["n1"].propose(b"k")) == 51


@pytest.mark.parametrize("count", [1, 3])
@virtual_time
async def test_an_omitted_field_is_refused_and_rebuilt_from_the_log(count):
    await an_omitted_field(count)


@pytest.mark.parametrize(
    "edit",
    [
        Edit(_LOADER, "StateLoader._refuse", "not self._start.previous_run.is_accepted()", "False"),
        Edit(_LOADER, "StateLoader._compare_restored", " or self._start.previous_run.has_mismatched", ""),
    ],
    ids=["a mismatch is served", "an edit forgets the mismatch"],
)
def test_the_omitted_field_finds_a_mutant(edit):
    with edited(edit), pytest.raises(pytest.fail.Exception):
        run(an_omitted_field(1), seed=1)


@pytest.mark.parametrize("count", [1, 3])
@virtual_time
async def test_an_incomplete_state_is_served_once_each_node_has_accepted_it(count):
    async with stores("snapshot", count) as cluster:
        await cluster.advance(1)
        await is_refused(cluster, "old")

        for name in cluster.names:
            cluster.accept(name)
        await restart(cluster, "fixed")
        await cluster.advance(5)
        await restart(cluster, "fixed")

        assert await cluster.nodes["n1"].propose(b"k") == b"1"


@virtual_time
async def test_a_snapshot_that_was_read_wrongly_is_whole_for_fixed_code():
    async with stores("restore", **COMPACTING) as cluster:
        await cluster.nodes["n1"].propose_many([b"k"] * 49)
        await is_refused(cluster, "old")

        await restart(cluster, "fixed")

        assert await cluster.nodes["n1"].propose(b"k") == b"51"


async def refusal(cluster):
    """Check that no node serves, and return the reason that the operator is given."""
    for _ in range(500):
        assert all(node.not_ready_reason() for node in cluster.nodes.values())
        await asyncio.sleep(0.01)
    if len(cluster.names) > 1:
        return cluster.blocked()[0]
    await cluster.stop()
    with pytest.raises(ReplayDiverged) as raised:
        await cluster.start()
    return str(raised.value)


@pytest.mark.parametrize("has_log", [False, True])
@pytest.mark.parametrize("count", [1, 3])
@virtual_time
async def test_a_backup_that_is_read_wrongly_is_not_served_until_the_code_is_fixed(count, has_log, tmp_path):
    async with stores("restore", count) as cluster:
        node = cluster.nodes["n1"]
        await node.read_barrier()
        await node.take_snapshot()
        await node.propose_many([b"k"] * has_log)
        plan = await back_up(node, tmp_path / "b")

        await restore_all(cluster, plan, "old")

        assert "Fix the code, and repeat the restore with --force" in await refusal(cluster)
        await restore_all(cluster, plan, "fixed")
        await cluster.ready()
        assert int(await cluster.nodes["n1"].propose(b"k")) == 2 + has_log
        assert not any(map(mismatches, cluster.nodes.values()))


async def a_backup_that_lacks_data(path, count=3, version="old", **options):
    """No code can read what `snapshot` has omitted, so corrected code must not serve it either."""
    async with stores("snapshot", count, **options) as cluster:
        await restore_all(cluster, await back_up(cluster.nodes["n1"], path), version)

        name = re.search(r"run `replog accept \S*data` on (n.)", await refusal(cluster))[1]

        cluster.accept(name)
        if count == 1:
            await cluster.start()
        await cluster.ready()
        for revision in (1, 2):  # the acceptance lasts, with or without a newer snapshot
            assert int(await cluster.nodes["n1"].propose(b"k")) == revision
            if version == "old":  # its next snapshot lacks the data again
                break
            for name in cluster.names:
                cluster.kill(name)
            await cluster.start()
            await cluster.ready()


@pytest.mark.parametrize("options", [{}, {"snapshot_entries": 0, "snapshot_bytes": 0}])
@pytest.mark.parametrize("version", ["old", "fixed"])
@pytest.mark.parametrize("count", [1, 3])
@virtual_time
async def test_a_backup_that_lacks_data_is_served_only_once_it_is_accepted(count, version, options, tmp_path):
    await a_backup_that_lacks_data(tmp_path / "b", count, version, **options)


@pytest.mark.parametrize(
    "edit",
    [
        Edit(_LOADER, "StateLoader._compare_restored", "index == self._start.previous_run.backup_index", "False"),
        Edit(_LOADER, "StateLoader._compare_restored", "stored.parts if is_strict", "stored.parts if False"),
    ],
    ids=["a mismatch is served", "other code is not compared"],
)
def test_the_scenario_finds_a_mutant(edit, tmp_path):
    with edited(edit), pytest.raises(AssertionError):
        run(a_backup_that_lacks_data(tmp_path / "b", version="fixed"), seed=1)


@pytest.mark.parametrize("count", [1, 3])
@virtual_time
async def test_a_restored_cluster_that_has_served_may_change_its_digest(count, tmp_path):
    async with stores("other digest", count) as cluster:
        await restore_all(cluster, await back_up(cluster.nodes["n1"], tmp_path / "b"), "old")
        await cluster.ready()

        await restart(cluster, "fixed")

        assert await cluster.nodes["n1"].propose(b"k") == b"2"


@virtual_time
async def test_the_snapshot_of_a_peer_is_compared():
    async with stores("snapshot", 3, **COMPACTING) as cluster:
        leader, behind, _ = await cluster.by_role()
        cluster.kill(behind)
        for _ in range(50):
            await cluster.nodes[leader].propose(b"k" * 200)
        await cluster.advance(5)
        await cluster.nodes[leader].take_snapshot()

        await cluster.start(behind)

        await until(lambda: "'the state digest' differs" in cluster.nodes[behind].not_ready_reason())
        assert cluster.disks[behind].exists(KEPT)
        assert await cluster.nodes[leader].propose(b"k") == b"52"


@virtual_time
async def test_a_program_whose_digest_depends_on_the_order_of_a_dict_starts_once_the_copy_is_deleted():
    async with stores("order") as cluster:
        await cluster.nodes["n1"].propose_many([b"b", b"a"])
        await is_refused(cluster, "old")

        cluster.disks["n1"].remove(KEPT)
        await restart(cluster, "fixed")

        assert await cluster.nodes["n1"].propose(b"c") == b"4"


@virtual_time
async def test_the_digest_of_other_code_is_not_compared():
    async with stores("other digest") as cluster:
        await restart(cluster, "fixed")

        assert not mismatches(cluster.nodes["n1"])


@pytest.mark.parametrize("kind", [as_object, as_sqlite])
@pytest.mark.parametrize("loses_state", [False, True])
@pytest.mark.parametrize("count", sweep([1, 3]))
@virtual_time
async def test_built_in_digests_are_compared_across_code_versions(kind, count, loses_state, tmp_path, monkeypatch):
    async with Shops(kind, count) as shops:
        await shops.advance(1)
        plan = await back_up(shops.nodes["n1"], tmp_path / "b")
        if loses_state and kind is as_sqlite:
            monkeypatch.setattr("replog.sqlite.machine.SQLiteStateMachine.restore", lambda *_: None)
        elif loses_state:
            monkeypatch.setattr("replog.objects.machine.prepare_restore", lambda *_: ())

        await restore_all(shops, plan, "fixed")

        if loses_state:
            await refusal(shops)
            await shops.stop()
            with suppress(ReplayDiverged):
                await shops.start()  # SQLite resumes from its own file
            assert "repeat the restore" in await refusal(shops)
            monkeypatch.undo()
            await restore_all(shops, plan, "fixed")
        await shops.check("fixed", is_routine=False)
        assert not any(map(mismatches, shops.nodes.values()))


class Tag:
    normalize = str

    def __init__(self, name):
        self.name = Tag.normalize(name)


replog.register_type(Tag, str, encode=lambda tag: tag.name, decode=Tag)


class Tags(replog.Replicated):
    def __init__(self) -> None:
        self.tag = Tag("")

    @replog.command
    def rename(self, name: str) -> None:
        self.tag = Tag(name)


@pytest.mark.parametrize("accepts", [False, True])
@pytest.mark.parametrize(("count", "is_large"), [(1, False), (1, True), (3, False)])
@virtual_time
async def test_new_code_that_loads_other_values_is_refused_until_accepted(count, is_large, accepts, monkeypatch):
    monkeypatch.setattr(DigestBudget, "take", lambda *_: not is_large)
    async with VirtualCluster(Tags, count=count, node_options={"code_version": "old"}) as cluster:
        await cluster.advance(3)
        await cluster.nodes["n1"].call(Tags().rename, "A")
        await cluster.advance(1)
        await cluster.stop()
        monkeypatch.setattr(Tag, "normalize", str.lower)
        monkeypatch.setitem(cluster._node_options, "code_version", "new")

        with pytest.raises(IncompatibleSchema, match=r"'Tags\.tag' differs.*Start code version old.*replog accept"):
            await cluster.start("n1")

        for disk in cluster.disks.values() if accepts else ():
            AcceptanceFile(disk, "data").create()
        if not accepts:
            monkeypatch.undo()
        for _ in range(2):
            await cluster.start()
            await cluster.advance(5)
            for node in cluster.nodes.values():
                await node.read_barrier()
                assert node.state_machine.own_objects[0].tag.name == ("a" if accepts else "A")
            await cluster.stop()


@pytest.fixture
def slow_digests(monkeypatch):
    """Every digest counts as too slow for a routine snapshot, as that of a large state does."""
    monkeypatch.setattr("replog.replica.application.snapshot_digest._NEVER_SECONDS", -1)


@pytest.mark.usefixtures("slow_digests")
@virtual_time
async def test_a_snapshot_that_is_taken_for_a_backup_has_a_slow_digest(tmp_path):
    async with stores("snapshot") as cluster:
        plan = await back_up(cluster.nodes["n1"], tmp_path / "b")

        await restore_all(cluster, plan, "old")

        assert not plan.notes
        assert "repeat the restore" in await refusal(cluster)


@pytest.mark.usefixtures("slow_digests")
@pytest.mark.parametrize("has_commands", [False, True])
@virtual_time
async def test_a_snapshot_without_a_digest_is_verified_by_the_end_of_the_backup(has_commands, tmp_path):
    async with stores("") as cluster:
        await restart(cluster)
        await cluster.nodes["n1"].propose_many([b"k"] * has_commands)
        plan = await back_up(cluster.nodes["n1"], tmp_path / "b")
        cluster.kind = lambda _: Store("restore")

        await restore_all(cluster, plan, "old")

        assert not cluster.nodes
        assert ("verified only if the node runs code version old" in plan.describe()) != has_commands


@virtual_time
async def test_the_plan_says_that_a_state_without_any_digest_is_unverified(tmp_path):
    async with Shops(as_custom, 1) as shops:
        assert "! the restored state is unverified" in (await back_up(shops.nodes["n1"], tmp_path / "b")).describe()


@pytest.mark.parametrize(("seconds", "is_digested"), [(0.8, True), (3.0, False)])
def test_a_requested_snapshot_does_not_block_the_node_for_a_very_slow_state_digest(seconds, is_digested):
    clock, store = [0.0], Store("")
    application = Application(store, Failures("", lambda: 0.0, logs=False), lambda: clock[0], OwnCode())
    store.state_digest = lambda: clock.insert(0, clock[0] + seconds) or b"digest"
    finish(application.digest(1, 1))
    budget = application.snapshot_digests
    budget.cost_seconds, budget.is_requested = seconds, True

    assert budget.take(clock[0]) == is_digested


@pytest.mark.parametrize(("cost_seconds", "admitted"), [(0.001, [0, 1, 6, 1000]), (0.1, [0, 6, 1000]), (1.0, [])])
def test_slow_digests_go_into_fewer_snapshots(cost_seconds, admitted):
    budget = DigestBudget()
    budget.cost_seconds = cost_seconds

    assert [now for now in (0, 1, 6, 1000) if budget.take(now)] == admitted


def test_a_state_that_has_grown_gets_no_digest_as_soon_as_a_comparison_shows_its_cost():
    clock = SimpleNamespace(seconds=0.0)

    def digest(_index, steps):
        for _ in range(steps):
            clock.seconds += 0.1
            yield
        return Digest({})

    budget = DigestBudget()
    digester = Digester(SimpleNamespace(now=lambda: clock.seconds, digest=digest, snapshot_digests=budget))
    digester.begin(1, 0, lambda _: None)
    assert budget.take(1000)

    digester.begin(2, 10, lambda _: None)
    for _ in range(8):
        digester.step()
    assert digester.is_busy
    assert not budget.take(2000)
    while digester.is_busy:
        digester.step()
    assert not budget.take(3000)
