"""The commands of one client or node take effect in the order in which they were started."""

import asyncio
import json
from contextlib import AsyncExitStack
from itertools import count, permutations
from random import Random

import pytest

import replog
from replog.client.pipeline import Pipeline
from replog.client.sessions import NumberedBatch
from replog.errors import Busy, OutcomeUnknown, ReplogError
from replog.node.driver.inbox import Inbox
from replog.replica.sessions.session import Session
from replog.testing.shell import VirtualCluster, run
from tests.support.sweeps import exhaustive

FAULTS = ("kill", "stop", "transfer", "pause", "isolate", "cut the clients", "lose the quorum", "delay forwarding")
CRAMPED = {"inbox_proposals_max": 8, "turn_bytes_max": 4096, "uncommitted_bytes_max": 4096}


class Journal(replog.StateMachine):
    def __init__(self):
        self.numbers = {}

    def apply(self, entry):
        caller, number, *_ = entry.payload.decode().split()
        self.numbers.setdefault(caller, []).append(int(number))
        return number.encode()

    def query(self, request):
        return json.dumps(self.numbers).encode()

    def snapshot(self):
        return replog.BytesSnapshot(self.query(b""))

    def restore(self, source):
        self.numbers = json.load(source)


class Caller:
    """Starts numbered commands in every way, and abandons some of them."""

    def __init__(self, name, access, random):
        self.name, self.access, self.random = name, access, random
        self.numbers = count()
        self.outcomes = []

    def start(self):
        way = self.random.choice(("submit", "submit", "submit", "many", "timeout", "cancel"))
        numbers = [next(self.numbers) for _ in range(3 if way == "many" else 1)]
        commands = [
            b"%s %d %s" % (self.name.encode(), each, b"x" * self.random.choice((1, 1, 900))) for each in numbers
        ]
        if way == "many":
            future = asyncio.ensure_future(self.access.propose_many(commands))
        elif way == "timeout":
            future = asyncio.ensure_future(self.access.propose(commands[0], timeout=self.random.choice((0.002, 0.3))))
        else:
            future = self.access.submit(commands[0])
            if way == "cancel":
                asyncio.get_running_loop().call_later(self.random.uniform(0, 0.1), future.cancel)
        self.outcomes.append((way, numbers, future))
        return way in ("many", "timeout")

    async def work(self):
        while True:
            for _ in range(self.random.randint(1, 4)):
                if self.start():
                    await asyncio.sleep(0)  # a coroutine starts when it first runs
            await asyncio.sleep(self.random.choice((0.001, 0.003, 0.06)))

    def check(self, applied, *, is_stopped):
        assert len(set(applied)) == len(applied), f"a command of {self.name} is applied twice"
        assert applied == sorted(applied), f"the commands of {self.name} are out of order"
        for way, numbers, future in self.outcomes:
            if future.cancelled():
                continue
            if (error := future.exception()) is None:
                assert set(numbers) <= set(applied), "an acknowledged command is lost"
                results = future.result() if way == "many" else [future.result()]
                assert [int(each) for each in results] == numbers, "a command has the result of another"
            else:
                assert isinstance(error, ReplogError)
                assert isinstance(error, OutcomeUnknown) or not set(numbers) & set(applied), "a refused one is applied"
                is_over_a_limit = isinstance(error, Busy) or "the limit is 4096 bytes" in str(error)
                assert way == "timeout" or is_stopped or is_over_a_limit, f"a command has failed: {error!r}"


class Scene:
    def __init__(self, seed, **options):
        self.random = Random(seed)
        options = {"snapshot_entries": 2000} | options
        self.cluster = VirtualCluster(Journal, cluster_options={"entry_bytes_max": 4096}, node_options=options)
        self.callers, self.tasks, self.stopped = [], {}, set()

    def add_caller(self, host, access):
        self.callers.append(caller := Caller(f"{host}.{len(self.callers)}", access, Random(self.random.random())))
        with self.cluster.machine(host):
            self.tasks[host] = caller, asyncio.create_task(caller.work())

    async def restart(self, name, *, is_orderly):
        caller, task = self.tasks[name]
        self.stopped.add(caller)
        task.cancel()
        if is_orderly:
            await self.cluster.stop(name)
        else:
            caller.outcomes = [each for each in caller.outcomes if each[2].done()]
            self.cluster.kill(name)
        await asyncio.sleep(self.random.uniform(0, 1))
        await self.cluster.start(name)
        self.add_caller(name, self.cluster.nodes[name])

    async def inject(self, fault):
        cluster, loop = self.cluster, asyncio.get_running_loop()
        leader = await cluster.leader()
        others = [name for name in cluster.names if name != leader]
        if fault in ("kill", "stop"):
            await self.restart(leader, is_orderly=fault == "stop")
        elif fault == "transfer":
            await cluster.nodes[leader].transfer_leadership(self.random.choice(others))
        elif fault == "pause":
            loop.pause(leader)
            await asyncio.sleep(3)
            loop.resume(leader)
        elif fault == "delay forwarding":
            await self.delay_forwarding(leader, others)
        else:
            if fault == "cut the clients":
                cluster.network.part(["c1", "c2"], [leader])
            else:
                cluster.cut(leader)
                if fault == "lose the quorum":
                    cluster.cut(others[0])
            await asyncio.sleep(self.random.uniform(1, 4))
            cluster.heal()
        await asyncio.sleep(self.random.uniform(0.3, 1))

    async def delay_forwarding(self, leader, followers):
        """The followers hold commands back, which their clients give up, or send again directly."""
        network = self.cluster.network
        network.part(["c1", "c2"], [leader])
        await asyncio.sleep(4)
        held = [each for name in followers for each in network.connections(name, leader) if self.forwards(name, each)]
        for connection in held:
            connection.change(cut=True)
        await asyncio.sleep(0.4)
        network.heal()
        for host in ("c1", "c2"):
            for connection in [each for name in followers for each in network.connections(host, name)]:
                connection.reset()
        await asyncio.sleep(0.4)
        for connection in held:
            connection.change(cut=False)

    def forwards(self, name, connection):
        client = self.cluster.nodes[name]._group.writes.client
        return any(each._frames is connection.client.get_protocol() for each in client._connections._open.values())

    async def play(self, faults):
        async with self.cluster as cluster, AsyncExitStack() as stack:
            for source, target in permutations([*cluster.names, "c1", "c2"], 2):
                cluster.network.link(source, target).change(latency_seconds=0.005, jitter_seconds=0.005)
            await cluster.leader()
            await asyncio.sleep(1)
            for host in ("c1", "c2"):
                self.add_caller(host, await stack.enter_async_context(cluster.client(timeout=60)))
            for name, node in cluster.nodes.items():
                self.add_caller(name, node)
            await asyncio.sleep(0.3)
            for fault in faults:
                await self.inject(fault)
            for _, task in self.tasks.values():
                task.cancel()
            futures = [future for caller in self.callers for _, _, future in caller.outcomes]
            assert not (await asyncio.wait(futures, timeout=90))[1], "a command gets no outcome"
            await asyncio.sleep(6)  # abandoned commands may still be on their way
            applied = json.loads(await cluster.nodes[await cluster.leader()].query(b""))
            for caller in self.callers:
                caller.check(applied.get(caller.name, []), is_stopped=caller in self.stopped)


def play(seed, faults=None, **options):
    async def main():
        await Scene(seed, **options).play(faults or Random(seed).sample(FAULTS, len(FAULTS)))

    run(main(), seed=seed)


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, CRAMPED], ids=["defaults", "backpressure"])
@pytest.mark.parametrize("seed", [1, 2, *map(exhaustive, range(3, 13))])
def test_each_callers_order_holds_through_faults(seed, options):
    play(seed, **options)


def the_leader_accepts_a_batch_without_its_predecessor(monkeypatch):
    monkeypatch.setattr(NumberedBatch, "number_to_follow", lambda *_: 0)
    monkeypatch.setattr(Session, "abandon", lambda *_: None)


def an_abandoned_command_may_arrive_late(monkeypatch):
    monkeypatch.setattr(Session, "abandon", lambda *_: None)


def a_new_leader_overtakes_its_forwarded_commands(monkeypatch):
    monkeypatch.setattr(Pipeline, "__bool__", lambda _: False)


def a_single_command_overtakes_a_group(monkeypatch):
    monkeypatch.setattr(Inbox, "add_own_group", Inbox.add_group)


@pytest.mark.long
@pytest.mark.parametrize(
    ("mutant", "faults", "options"),
    [
        (the_leader_accepts_a_batch_without_its_predecessor, ["kill"], CRAMPED),
        (an_abandoned_command_may_arrive_late, ["delay forwarding"], {}),
        (a_new_leader_overtakes_its_forwarded_commands, ["transfer"] * 3, {}),
        (a_single_command_overtakes_a_group, ["transfer"], {}),
    ],
)
def test_the_simulation_notices(mutant, faults, options, monkeypatch):
    mutant(monkeypatch)

    with pytest.raises(AssertionError, match="out of order"):
        play(1, faults, **options)
