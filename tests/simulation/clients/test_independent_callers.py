"""No caller holds up another: not by a large import, by giving up, or by a command that fails."""

import asyncio
import random
from contextlib import suppress

import pytest

from replog import ScreensCommands
from replog.errors import DiskFull, ReplogError, StateMachineFailed, Unavailable
from replog.kv import KeyValueClient, KeyValueStore
from replog.objects import Queue
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster, run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.clients.test_pipelining import Deletes, applied, caller_of
from tests.simulation.test_order import Journal
from tests.support.sweeps import sweep

pytestmark = pytest.mark.slow
_CLIENT = "replog.client"


async def renewals_during_an_import(*, in_one_call):
    async with VirtualCluster(KeyValueStore, count=1) as cluster, cluster.client(timeout=120) as client:
        store = KeyValueClient(client)

        async def renew():
            while True:
                await store.renew(lease)
                await asyncio.sleep(0.5)

        with cluster.machine("far"):
            lease = await store.grant(3)
            await store.put(b"alive", b"", lease=lease)
            for connection in cluster.network.connections():
                connection.change(bytes_per_second=100_000)
            renewing = asyncio.create_task(renew())
            rows = [(b"%d" % number, bytes(10_000)) for number in range(100)]
            await (store.put_many(rows) if in_one_call else asyncio.gather(*(store.put(*row) for row in rows)))
        renewing.cancel()

        assert await store.get(b"alive") is not None, "the lease has expired"


@pytest.mark.parametrize("in_one_call", [True, False])
def test_a_programs_own_renewals_do_not_wait_on_a_full_connection(in_one_call):
    run(renewals_during_an_import(in_one_call=in_one_call), seed=1)


@virtual_time
async def test_a_program_extends_its_claim_on_a_full_connection():
    jobs = Queue[bytes]()
    async with VirtualCluster(Queue[bytes], count=1) as cluster, cluster.client(timeout=120) as client:
        await client.call(jobs.put, b"job")
        for connection in cluster.network.connections():
            connection.change(bytes_per_second=100_000)
        importing = asyncio.gather(*(client.call(jobs.put, bytes(10_000)) for _ in range(100)))
        await asyncio.sleep(0.1)

        async with asyncio.timeout(1):
            assert await client.call(jobs.extend, 1, 1, 1000) is False  # nobody has claimed it

        await importing


async def callers_that_give_up(kind, seed):
    """Half of the callers give up in an outage. The leader has logged some of the commands."""
    chance = random.Random(seed)
    async with VirtualCluster(Journal) as cluster, cluster.client(timeout=600) as client:
        caller, leader = await caller_of(cluster, client, kind), await cluster.leader()
        others = [name for name, node in cluster.nodes.items() if name != leader and node is not caller]
        tasks = []
        for number in range(60):
            tasks.append(asyncio.create_task(caller.propose(b"a %d" % number)))
            if number == 20:
                for name in others:
                    cluster.kill(name)
            if number == 25:
                cluster.kill(leader)
            if chance.random() < 0.2:
                await asyncio.sleep(chance.choice([0, 0.001, 0.3]))
        await asyncio.sleep(2)
        given_up = {number for number, task in enumerate(tasks) if chance.random() < 0.5 and task.cancel()}
        await asyncio.sleep(2)

        await cluster.start(leader, *others)
        async with asyncio.timeout(30):
            results = await asyncio.gather(*tasks, return_exceptions=True)

        found = await applied(caller)
        assert found == sorted(set(found)), "a command was applied twice, or after a later one"
        assert all(results[number] == b"%d" % number for number in range(60) if number not in given_up)
        assert set(range(60)) - given_up <= set(found)
        assert not {number for number in given_up if number > 25} & set(found), "an abandoned command was sent"


@pytest.mark.parametrize("kind", ["client", "follower"])
@pytest.mark.parametrize("seed", sweep(range(8)))
def test_an_abandoned_command_is_not_sent_and_the_others_keep_their_order_and_results(kind, seed):
    run(callers_that_give_up(kind, seed), seed=seed)


async def callers_of_an_isolated_leader_give_up():
    """The leader logs the commands, steps down, and loses them to its successor."""
    async with VirtualCluster(Journal) as cluster:
        leader = cluster.nodes[name := await cluster.leader()]
        await leader.propose(b"warm-up 0")
        cluster.cut(name)
        futures = [leader.submit(b"a %d" % number) for number in range(9)]
        await asyncio.sleep(10)
        assert not leader.is_leader
        for number in (0, 3, 4, 8):
            futures[number].cancel()

        cluster.heal()
        async with asyncio.timeout(30):
            await asyncio.gather(*(each for each in futures if not each.cancelled()))
            await leader.propose(b"a 9")

        assert await applied(leader) == [1, 2, 5, 6, 7, 9], "an abandoned command was sent"


@pytest.mark.long
@pytest.mark.parametrize("seed", sweep(range(3)))
def test_a_former_leader_does_not_resend_an_abandoned_command(seed):
    run(callers_of_an_isolated_leader_give_up(), seed=seed)


async def a_client_behind_a_follower_gives_up():
    """The client reaches only a follower, whose links to its peers are down for a while."""
    async with VirtualCluster(Journal) as cluster:
        leader = await cluster.leader()
        follower, other = (each for each in cluster.names if each != leader)
        with cluster.machine("far"):
            client = cluster.client(timeout=60)
            cluster.network.part(["far"], [leader, other])
            async with client:
                await client.propose(b"warm-up 0")
                cluster.network.part([follower], [leader, other])
                with suppress(ReplogError):
                    await client.propose(b"a 0", timeout=0.5)
                for name in (leader, other):
                    cluster.kill(name)  # the request is lost with its connection
                cluster.heal()
                await cluster.start(leader, other)
                await asyncio.sleep(5)
                await client.propose(b"a 1")

                assert await applied(client) == [1], "an abandoned command was sent"


def test_a_follower_does_not_resend_the_abandoned_command_of_a_client():
    run(a_client_behind_a_follower_gives_up(), seed=1)


async def timeouts_in_an_outage(*, in_one_call):
    async with VirtualCluster(Journal) as cluster:
        follower = await caller_of(cluster, None, "follower")
        for name in [name for name, node in cluster.nodes.items() if node is not follower]:
            cluster.kill(name)
        for number in range(200):
            with suppress(ReplogError):
                command = b"a %d" % number
                await (
                    follower.propose_many([command], timeout=0.1)
                    if in_one_call
                    else follower.propose(command, timeout=0.1)
                )
        await asyncio.sleep(1)

        assert not follower._group.writes.is_forwarding(), "the node keeps commands that no caller awaits"


@pytest.mark.long
@pytest.mark.parametrize("in_one_call", [True, False])
def test_a_node_keeps_no_command_after_its_timeout(in_one_call):
    run(timeouts_in_an_outage(in_one_call=in_one_call), seed=1)


async def cancellations_without_a_connection():
    async with VirtualCluster(Journal, count=1) as cluster, cluster.client(timeout=600) as client:
        cluster.kill("n1")
        awaited = client.submit(b"a 0")
        for number in range(1, 200):
            client.submit(b"a %d" % number).cancel()
            await asyncio.sleep(0.01)
        await asyncio.sleep(1)

        assert [call.items for call in client._attempts.pipeline] == [[b"a 0"]]
        await cluster.start("n1")
        assert (await awaited, await applied(client)) == (b"0", [0])


def test_a_client_keeps_only_the_commands_whose_callers_wait():
    run(cancellations_without_a_connection(), seed=1)


async def a_command_that_is_given_up_and_arrives_late():
    async with VirtualCluster(Journal) as cluster:
        first = await cluster.leader()
        name = next(each for each in cluster.names if each != first)
        node = cluster.nodes[name]
        await asyncio.sleep(1)
        before = set(cluster.network.connections())
        await node.propose(b"warm-up 0")
        forwarding = set(cluster.network.connections()) - before
        for connection in forwarding:
            connection.change(latency_seconds=0.9)
        with suppress(ReplogError):
            await node.propose(b"a 0", timeout=0.01)

        await cluster.nodes[first].transfer_leadership(name)
        assert await node.propose(b"a 1", timeout=20) == b"1"
        await node.transfer_leadership(first)
        await asyncio.sleep(5)

        assert await applied(node) in ([1], [0, 1]), "a command was applied after a later one"


def test_a_command_that_was_given_up_does_not_follow_a_later_one_across_two_changes_of_leader():
    run(a_command_that_is_given_up_and_arrives_late(), seed=1)


async def deletions_among_refused_writes(kind):
    async with VirtualCluster(Deletes) as cluster, cluster.client() as client:
        caller = await caller_of(cluster, client, kind)
        for disk in cluster.disks.values():
            disk.free_bytes = 200_000
        await asyncio.sleep(3)
        with suppress(DiskFull):
            while True:
                with suppress(Unavailable):  # a leader first tries to hand over
                    await caller.propose(b"filler 0")
                await asyncio.sleep(0.001)

        commands = [b"%s %d" % (b"delete" if number % 3 == 1 else b"a", number) for number in range(30)]
        async with asyncio.timeout(5):
            results = await asyncio.gather(*map(caller.propose, commands), return_exceptions=True)

        assert [each if type(each) is bytes else type(each) for each in results] == [
            b"%d" % number if number % 3 == 1 else DiskFull for number in range(30)
        ]
        assert cluster.nodes[await cluster.leader()].state_machine.numbers["delete"] == list(range(1, 30, 3))


@pytest.mark.long
@pytest.mark.parametrize("kind", ["client", "leader", "follower"])
def test_each_command_of_a_batch_succeeds_or_fails_by_itself(kind):
    run(deletions_among_refused_writes(kind), seed=1)


class FaultyScreen(Journal, ScreensCommands):
    def screen(self, payloads):
        if any(each.startswith(b"secret") for each in payloads):
            raise ValueError("cannot redact this")
        return payloads


async def commands_among_those_that_fail_their_screening(kind):
    async with VirtualCluster(FaultyScreen) as cluster, cluster.client() as client:
        caller = await caller_of(cluster, client, kind)

        commands = [b"%s %d" % (b"a" if number % 3 else b"secret", number) for number in range(12)]
        async with asyncio.timeout(5):
            results = await asyncio.gather(*map(caller.propose, commands), return_exceptions=True)

        assert [each if type(each) is bytes else type(each) for each in results] == [
            b"%d" % number if number % 3 else StateMachineFailed for number in range(12)
        ]
        assert "screen: ValueError: cannot redact this" in str(results[0])
        assert await applied(caller) == [number for number in range(12) if number % 3]
        assert "secret" not in cluster.nodes[await cluster.leader()].state_machine.numbers


@pytest.mark.parametrize("kind", ["client", "leader", "follower"])
def test_a_command_for_which_screening_fails_is_refused_by_itself(kind):
    run(commands_among_those_that_fail_their_screening(kind), seed=1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("edit", "scenario"),
    [
        (
            Edit(f"{_CLIENT}.client", "ReplogClient._propose_first", "not is_renewing.get()", "True"),
            lambda: renewals_during_an_import(in_one_call=True),
        ),
        (
            Edit(f"{_CLIENT}.pipeline", "Pipeline._sweep", "not self._has_progressed", "False"),
            cancellations_without_a_connection,
        ),
        (
            Edit(f"{_CLIENT}.sessions", "NumberedBatch.divide", " + run.start", ""),
            lambda: deletions_among_refused_writes("client"),
        ),
        (
            Edit(f"{_CLIENT}.attempts", "Attempts.on_failure", "len(call.futures) > 1", "False"),
            lambda: deletions_among_refused_writes("client"),
        ),
        (
            Edit("replog.node.own_commands", "OwnCommands._pass_to_inbox", "client.has_abandoned_commands", "False"),
            a_command_that_is_given_up_and_arrives_late,
        ),
        (
            Edit("replog.node.writes", "Writes.propose_numbered", "numbers, is_withdrawn)", "numbers)"),
            callers_of_an_isolated_leader_give_up,
        ),
        (
            Edit("replog.node.writes", "Writes.hand_on", "not numbers.session", "True"),
            a_client_behind_a_follower_gives_up,
        ),
        (
            Edit("replog.replica.proposals", "Proposals._append", "return failure.with_traceback(None)", "pass"),
            lambda: commands_among_those_that_fail_their_screening("leader"),
        ),
    ],
    ids=[
        "renewals queue",
        "no sweep",
        "parts are renumbered",
        "a batch fails whole",
        "a new leader forgets",
        "a former leader resends",
        "a follower resends",
        "an unscreened command is logged",
    ],
)
def test_the_scenarios_find_a_mutant(edit, scenario):
    with edited(edit), pytest.raises((AssertionError, TimeoutError)):
        run(scenario(), seed=1)
