"""A command that fails on one node only: it stops that node, or is detected across a restart."""

from __future__ import annotations

import asyncio

import pytest

import replog
from replog import CommandFailed, LocalFailure, NodeStopped, OutcomeUnknown, Unavailable
from replog.testing.shell import VirtualCluster, run
from replog.types import CommandError
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import FAST, Pairs, cluster_of, local_failure, repairs, until, virtual, whole


class Batching(Pairs):
    def apply_batch(self, first_index, term, time, payloads):
        return [self.apply(replog.Entry(first_index, term, 0, payload, time)) for payload in payloads]


class Catching(Batching):
    def apply_batch(self, first_index, term, time, payloads):
        try:
            return super().apply_batch(first_index, term, time, payloads)
        except LocalFailure as error:
            return [CommandError("Failed", "", error) for _ in payloads]


class Expiring(Pairs):
    def advance(self, time):
        if self._node in self._errors:
            raise self._errors.pop(self._node)


class Durable(Pairs):
    """Its state outlives the process, in `stored`."""

    def __init__(self, errors, stored):
        super().__init__(errors)
        self._stored = stored
        self._index, self.pairs = stored.get(self._node, (0, {}))

    def apply(self, entry):
        result = super().apply(entry)
        self._stored[self._node] = entry.index, self.pairs
        return result

    def durable_index(self):
        return self._index


async def a_local_failure_is_no_result(machine=Pairs):
    errors = {}
    async with cluster_of(lambda: machine(errors)) as cluster, cluster.client() as client:
        leader, *_ = await whole(cluster)
        await client.propose(b"opens=session")
        await asyncio.sleep(1)
        errors[leader] = failure = local_failure()
        node = cluster.nodes[leader]
        assert await client.propose(b"k=1") == b"ok"
        assert node.failure is failure
        assert repairs(node) == {"local_failure": 1}
        with pytest.raises(NodeStopped, match="my disk failed"):
            await node.query(b"k", "stale")
        await cluster.restart(leader)
        await whole(cluster)
        assert cluster.nodes[leader].state_machine.pairs["k"] == "1"


@pytest.mark.parametrize("machine", [Pairs, Batching, Catching, Expiring])
def test_a_local_failure_stops_the_node_and_the_caller_gets_the_real_result(machine):
    run(a_local_failure_is_no_result(machine), seed=1)


class Archive(replog.Replicated):
    def __init__(self) -> None:
        self.count = 0

    @replog.command
    def add(self) -> None:
        raise local_failure()


@virtual
async def test_a_replicated_object_can_report_a_local_failure():
    archive = Archive()
    async with cluster_of(lambda: archive, count=1) as cluster:
        await whole(cluster)
        with pytest.raises(OutcomeUnknown):
            await cluster.nodes["n1"].call(archive.add)
        assert isinstance(cluster.nodes["n1"].failure, LocalFailure)


async def an_unreported_error_is_found_after_a_restart(is_durable=True):
    errors, stored = {}, {}
    async with cluster_of(lambda: Durable(errors, stored) if is_durable else Pairs(errors)) as cluster:
        leader, victim, third = await whole(cluster)
        cluster.cut(third)  # no majority can contradict the victim yet
        errors[victim] = OSError("database is locked")
        await cluster.nodes[leader].propose_many([b"lost=1", b"next=1"])
        node = cluster.nodes[victim]
        await until(lambda: node.state_machine.pairs == {"next": "1"}, "the victim has applied both")
        if not is_durable:
            await node.take_snapshot()
            await asyncio.sleep(0.1)
        await cluster.restart(victim)
        cluster.heal()
        node = cluster.nodes[victim]
        assert "lost" not in node.state_machine.pairs
        await whole(cluster)
        await cluster.nodes[leader].propose(b"last=1")
        await until(lambda: "lost" in node.state_machine.pairs, "the victim is repaired", seconds=10)
        assert node.status().divergences == 1


@pytest.mark.parametrize("is_durable", [True, False])
def test_an_ordinary_error_on_one_node_is_repaired_after_its_restart(is_durable):
    run(an_unreported_error_is_found_after_a_restart(is_durable), seed=1)


class Digesting(Durable):
    def state_digest(self):
        return repr(sorted(self.pairs)).encode()


@virtual
async def test_a_node_that_restarts_before_its_repair_still_knows_that_it_has_diverged():
    stored, options = {}, {**FAST, "state_digest_entries": 16}
    async with VirtualCluster(lambda: Digesting({}, stored), cluster_options=options) as cluster:
        leader, victim, _ = await whole(cluster)
        node = cluster.nodes[victim]
        node.state_machine.pairs["stray"] = "1"
        for name in cluster.names:
            cluster.nodes[name].state_machine.snapshot = None  # so that no repair can finish yet
        await cluster.nodes[leader].propose_many([b"k=1"] * 32)
        await until(lambda: node.status().diverged_since, "the divergence is found")
        await cluster.stop(victim)
        for other in cluster.nodes.values():
            del other.state_machine.snapshot
        await cluster.start(victim)
        assert "diverged" in cluster.nodes[victim].not_ready_reason()
        await whole(cluster)
        assert cluster.nodes[victim].state_machine.pairs == {"k": "1"}


@virtual
async def test_a_command_that_fails_everywhere_is_no_divergence():
    stored = {}
    async with cluster_of(lambda: Durable({}, stored)) as cluster:
        leader, *followers = await whole(cluster)
        with pytest.raises(CommandFailed):
            await cluster.nodes[leader].propose(b"malformed")
        await cluster.nodes[leader].propose(b"k=1")
        await until(lambda: len(stored) == 3, "all have applied it")
        for name in cluster.names:
            cluster.kill(name)
        await cluster.start()
        await asyncio.sleep(3)
        for name in (leader, *followers):
            assert cluster.nodes[name].status().divergences == 0
            assert not cluster.nodes[name].not_ready_reason()


@pytest.mark.long
@pytest.mark.parametrize(
    ("scenario", "edit"),
    [
        (
            a_local_failure_is_no_result,
            Edit("replog.statemachine.batches", "apply_each", "CommandError.of(error)", "CommandError('Failed', '')"),
        ),
        (
            an_unreported_error_is_found_after_a_restart,
            Edit("replog.replica.audit.trust", "StateTrust._recall", "marks[:1]", "()"),
        ),
    ],
)
def test_the_scenario_finds_its_mutant(scenario, edit):
    with edited(edit), pytest.raises((AssertionError, CommandFailed)):
        run(scenario(), seed=1)


@virtual
async def test_the_read_barrier_of_an_embedding_application_waits_for_the_repair():
    errors = {}
    async with cluster_of(lambda: Pairs(errors)) as cluster:
        leader, victim, _ = await whole(cluster)
        node = cluster.nodes[victim]
        errors[victim] = OSError("database is locked")
        await cluster.nodes[leader].propose(b"lost=1")
        while not node.status().diverged_since:
            await asyncio.sleep(0.0001)

        await node.read_barrier()

        assert node.state_machine.pairs["lost"] == "1"


class Digested(Pairs):
    def state_digest(self):
        return repr(sorted(self.pairs.items())).encode()


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
@virtual
async def test_from_a_divergence_until_after_its_repair_no_embedded_read_is_wrong_or_goes_back(role):
    options = {**FAST, "state_digest_entries": 16}
    async with VirtualCluster(Digested, count=3, cluster_options=options) as cluster, cluster.client() as client:
        node = cluster.nodes[(await whole(cluster))[role]]
        await client.propose_many([b"k=good", b"count=0"])
        await node.read_barrier()
        node.state_machine.pairs["k"] = "bad"
        acknowledged, refused, detected = 0, set(), asyncio.Event()

        async def direct(barrier, key):
            await barrier
            return node.state_machine.query(key)

        async def with_index(key):
            return (await node.query_with_index(key))[0]

        reads = {
            "query": node.query,
            "query with a timeout": lambda key: node.query(key, timeout=5),
            "query with its index": with_index,
            "lease query": lambda key: node.query(key, "lease"),
            "barrier": lambda key: direct(node.read_barrier(), key),
            "barrier with a timeout": lambda key: direct(node.read_barrier(timeout=5), key),
            "lease": lambda key: direct(node.lease_read(), key),
            "stale": lambda key: node.query(key, "stale"),
            "stale with an age": lambda key: node.query(key, "stale", 5),
        }

        async def write():
            nonlocal acknowledged
            for number in range(1, 200):
                await client.propose(b"count=%d" % number)
                acknowledged = number
                await asyncio.sleep(0.005)

        async def read(name):
            await detected.wait()
            seen = 0
            while not writing.done():
                at_least = seen if "stale" in name else acknowledged
                try:
                    assert await reads[name](b"k") == b"good", name
                    seen = int(await reads[name](b"count"))
                    assert seen >= at_least, name
                except Unavailable:
                    refused.add(name)
                await asyncio.sleep(0.002)
            assert seen, f"{name} is never served again"

        writing = asyncio.create_task(write())
        reading = asyncio.gather(*map(read, reads))
        while not node.status().divergences:
            assert not writing.done(), "the divergence is not detected"
            await asyncio.sleep(0.001)
        detected.set()
        await asyncio.gather(writing, reading)
        assert refused >= reads.keys() - {"barrier"}
