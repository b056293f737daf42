"""While no majority decides between the states, only the node that returned the results serves."""

import asyncio
from contextlib import suppress

import pytest

from replog.errors import ReplogError, Unavailable
from replog.replica.audit.digester import Digester
from replog.storage.acceptance import AcceptanceFile
from replog.testing import virtual_time
from replog.testing.shell import run
from replog.testing.shell.hosts import HOST
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.audit.support import KINDS, Counters, as_custom, as_object, as_sqlite, same
from tests.simulation.disks.support import until, whole, wipe

pytestmark = pytest.mark.slow
_AUDIT = "replog.replica.audit"


def by_node(number):
    """Like a random id, the amount 7 has another effect on every node."""
    return lambda amount: 7 * number if amount == 7 else amount


def serving(cluster):
    return {name for name, node in cluster.nodes.items() if not node.not_ready_reason()}


async def disputed(cluster):
    """Begin a dispute. Returns the names, the leader's first, and the total that it has served."""
    names = await whole(cluster)
    await asyncio.sleep(1)
    await cluster.add(7)
    total = await cluster.total(names[0])
    await until(lambda: serving(cluster) == {names[0]}, "the followers yield", seconds=10)
    return names, total


async def served_totals(cluster, seconds):
    found = set()
    for _ in range(10 * seconds):
        for name in list(cluster.nodes):
            with suppress(ReplogError, TimeoutError):
                async with asyncio.timeout(0.05):
                    found.add(await cluster.total(name))
        await asyncio.sleep(0.1)
    return found


def differing(kind, count=3):
    cluster = Counters(kind, count, code_version="the same")
    cluster.rules = {name: by_node(number) for number, name in enumerate(cluster.names, 1)}
    return cluster


async def a_failover(kind, *, restarts):
    async with differing(kind) as cluster:
        (decider, *others), total = await disputed(cluster)
        await cluster.add(1)
        with pytest.raises(Unavailable, match="replog accept"):
            await cluster.total(others[0])

        await cluster.stop(decider)
        if restarts:
            await cluster.stop(*others)
            await cluster.start(others[0])
            assert not serving(cluster), "a restart forgets the dispute"
            await cluster.start(others[1])
        assert not await served_totals(cluster, 5), "another node serves"

        await cluster.start(decider)
        await until(lambda: serving(cluster) == {decider}, "the decider serves again", seconds=20)
        await until(lambda: cluster.nodes[decider].is_leader, "the decider leads", seconds=20)
        await cluster.add(1)
        assert await served_totals(cluster, 2) == {total + 2}
        assert len({cluster.direct_total(name) for name in cluster.names}) == 3, "a state was overwritten"


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("kind", [as_object, as_custom, pytest.param(as_sqlite, marks=pytest.mark.long)])
def test_the_cluster_pauses_while_the_node_that_returned_the_results_is_down(kind, restarts):
    run(a_failover(kind, restarts=restarts), seed=1)


@pytest.mark.long
@pytest.mark.parametrize(
    "edit",
    [
        Edit(f"{_AUDIT}.verdicts", "Verdicts._take_side", "verdict.wrong and not allies", "False"),
        Edit(f"{_AUDIT}.yielding", "Yielding.commands_begin", "term if is_leader else 0", "term"),
        Edit(f"{_AUDIT}.yielding", "Yielding.commands_begin", "term if is_leader else 0", "0"),
        Edit(f"{_AUDIT}.yielding", "Yielding.__init__", "records.yielded", "0, 0"),
    ],
    ids=["no node yields", "every node decides", "no node decides", "a restart forgets"],
)
def test_the_failover_finds_a_mutant(edit):
    with edited(edit), pytest.raises((AssertionError, Unavailable)):
        run(a_failover(as_custom, restarts=True), seed=1)


async def a_crash_of_the_decider(kind):
    async with differing(kind) as cluster:
        (decider, *_), _ = await disputed(cluster)
        await cluster.add(7)
        total = await cluster.total(decider)
        await asyncio.sleep(3)

        cluster.kill(decider)
        cluster.rules[decider] = by_node(9)
        await cluster.start(decider)

        assert await served_totals(cluster, 10) == {total}


@pytest.mark.parametrize("kind", [as_object, as_custom])
def test_results_that_no_replay_reproduces_survive_a_crash_of_the_decider(kind):
    run(a_crash_of_the_decider(kind), seed=1)


@pytest.mark.long
def test_the_crash_finds_a_decider_that_takes_no_snapshot():
    edit = Edit("replog.replica.state", "ReplicatedState.tick", "self._has_only_copy()", "False")
    with edited(edit), pytest.raises((AssertionError, ReplogError)):
        run(a_crash_of_the_decider(as_custom), seed=1)


@pytest.fixture
def busy(monkeypatch):
    """The names of the nodes that can afford no digest for now, as with a large state."""
    names = set()

    def unless_busy(method, result):
        return lambda *args, **more: result if HOST.get().name in names else method(*args, **more)

    for name, result in {"is_due": False, "is_spare": False, "interval_seconds": 3600}.items():
        monkeypatch.setattr(Digester, name, unless_busy(getattr(Digester, name), result))
    return names


async def a_replay_without_a_digest(busy):
    async with differing(as_object) as cluster:
        leader, *_ = await whole(cluster)
        await asyncio.sleep(1)
        busy.add(leader)
        await cluster.add(7)
        cluster.kill(leader)
        busy.clear()
        await asyncio.sleep(5)
        cluster.rules[leader] = by_node(9)

        await cluster.start(leader)

        assert not await served_totals(cluster, 5), "the replay has changed a result"


async def a_dispute_between_the_others(busy):
    async with differing(as_object) as cluster:
        leader, late, _ = await whole(cluster)
        await asyncio.sleep(1)
        busy.add(late)
        await cluster.add(1)
        for number, name in enumerate(cluster.names):  # only a digest shows what no command has done
            cluster.tamper(name, 10 * number)
        await asyncio.sleep(8)

        cluster.kill(leader)

        assert not await served_totals(cluster, 5), "a node serves a state that it has not compared"
        busy.clear()
        AcceptanceFile(cluster.disks[late], "data").create()
        await until(lambda: serving(cluster) == set(cluster.nodes), "both serve", seconds=20)


@pytest.mark.parametrize("scenario", [a_replay_without_a_digest, a_dispute_between_the_others])
def test_a_late_digest_lets_no_node_serve_other_results(scenario, busy):
    run(scenario(busy), seed=1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "edit"),
    [
        (
            a_replay_without_a_digest,
            Edit(f"{_AUDIT}.yielding", "Yielding.commands_begin", "else 0", "else self._records.decided_term"),
        ),
        (a_dispute_between_the_others, Edit(f"{_AUDIT}.verdicts", "Verdicts.tick", "self._stand_by(", "print(")),
    ],
    ids=["a replay decides", "a bystander serves"],
)
def test_a_late_digest_finds_a_mutant(scenario, edit, busy):
    with edited(edit), pytest.raises(AssertionError):
        run(scenario(busy), seed=1)


@pytest.mark.parametrize("kind", [as_object, as_custom])
@virtual_time
async def test_a_leader_that_dies_before_any_comparison_leaves_no_node_serving(kind):
    async with differing(kind) as cluster:
        leader, *_ = await whole(cluster)
        await asyncio.sleep(1)
        await cluster.add(7)
        cluster.kill(leader)

        await asyncio.sleep(3)

        assert not await served_totals(cluster, 2)


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("chosen", ["the decider", "another", "another, since the decider is lost"])
@virtual_time
async def test_accepting_any_state_ends_the_dispute(kind, chosen):
    async with differing(kind) as cluster:
        (decider, other, _), _ = await disputed(cluster)
        name = decider if chosen == "the decider" else other
        total = cluster.direct_total(name)
        if "lost" in chosen:
            cluster.kill(decider)

        AcceptanceFile(cluster.disks[name], "data").create()

        await asyncio.sleep(10)
        assert serving(cluster) == set(cluster.nodes)
        await cluster.add(1)
        assert await cluster.totals() == {total + 1}


@virtual_time
async def test_a_node_that_agrees_with_the_decider_serves_and_takes_over():
    async with Counters(as_object, 5) as cluster:
        leader, ally, *others = await whole(cluster)
        await asyncio.sleep(1)
        await cluster.add(7)
        await asyncio.sleep(1)
        for number, name in enumerate(others):
            cluster.tamper(name, number)
        await until(lambda: serving(cluster) == {leader, ally}, "the others yield", seconds=10)

        cluster.kill(leader)

        await until(lambda: cluster.nodes[ally].is_leader, "the ally leads", seconds=30)
        await asyncio.sleep(5)
        assert await served_totals(cluster, 1) == {7}


@pytest.mark.long
@virtual_time
async def test_a_replay_with_new_code_does_not_replace_disputed_states():
    async with differing(as_custom) as cluster:
        (decider, *others), _ = await disputed(cluster)
        totals = [cluster.direct_total(name) for name in others]
        cluster.kill(decider)
        wipe(cluster, decider)
        await cluster.stop(*others)
        cluster._node_options["code_version"] = "fixed"

        await cluster.deploy(same)

        assert not await served_totals(cluster, 20)
        assert [cluster.direct_total(name) for name in others] == totals
        AcceptanceFile(cluster.disks[others[0]], "data").create()
        await asyncio.sleep(20)
        assert await served_totals(cluster, 1) == {totals[0]}
