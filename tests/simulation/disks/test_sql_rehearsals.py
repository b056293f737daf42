"""A node that keeps the changes of a rehearsal has the state of a node that runs the command."""

from __future__ import annotations

import asyncio
from collections import Counter
from concurrent.futures import wait
from contextlib import AsyncExitStack
from itertools import count
from random import Random
from types import SimpleNamespace

import pytest

from replog.errors import ReplayDiverged
from replog.replica.audit.digester import Digester
from replog.sqlite import SQLiteStateMachine, SQLService, protocol
from replog.sqlite.protocol import SQLStep, Statement, Status, StepKind
from replog.sqlite.service import deferred, dispatcher, handover, jobs, lock, read_jobs, speculator
from replog.sqlite.service import machine as service
from replog.sqlite.service.speculation import Rehearsal, Speculation
from replog.sqlite.transaction import OpenTransaction
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import cluster_of, run_with_seeds, whole

SCHEMA = [
    "CREATE TABLE journal (id INTEGER PRIMARY KEY AUTOINCREMENT, token, v DEFAULT (random()), at)",
    "CREATE TABLE child (journal REFERENCES journal DEFERRABLE INITIALLY DEFERRED)",
    "CREATE VIRTUAL TABLE words USING fts5(v)",
]
FURTHER = [
    "UPDATE journal SET v = randomblob(8) WHERE random() % 3 = 0",
    "INSERT INTO words SELECT hex(v) FROM journal ORDER BY id DESC LIMIT 2",
    "INSERT INTO child SELECT max(id) FROM journal",
    "CREATE TABLE copy_{token} AS SELECT * FROM journal LIMIT 2",
]
FAULTS = ("cut", "kill", "transfer", "cut", "power", "restart a follower")
CLOCK = SimpleNamespace()


@pytest.fixture(autouse=True)
def adoptions(monkeypatch):
    """Rehearses every write, and makes the service's thread and its lock follow virtual time."""
    adopted, adopt, submit = [], OpenTransaction.adopt, SQLiteStateMachine._submit

    def submit_and_wait(machine, work):
        wait([future := submit(machine, work)])
        return future

    monkeypatch.setattr(SQLiteStateMachine, "_submit", submit_and_wait)
    monkeypatch.setattr(Speculation, "has_long_writes", lambda *_: True)
    monkeypatch.setattr(OpenTransaction, "adopt", lambda *given: adopted.append(1) or adopt(*given))
    # Work takes no virtual time, so a digest or the early checkpoint would end each rehearsal.
    monkeypatch.delattr(SQLService, "needs_checkpoint")
    monkeypatch.setattr(Digester, "is_spare", lambda _: False)
    monkeypatch.setattr(service, "clock", CLOCK)
    for module in (lock, handover, deferred, dispatcher, jobs, read_jobs, speculator):
        monkeypatch.setattr(module, "time", CLOCK)
    return adopted


class Writer:
    """The driver's requests for single writes and for transactions."""

    def __init__(self, client, chance):
        self.client, self.chance, self.secret, self.serials = client, chance, chance.randbytes(16), count(1)

    async def propose(self, command):
        payload = protocol.pack(protocol.public_name(self.secret), command)
        return protocol.REPLIES.decode(await self.client.propose(payload, timeout=60))

    async def query(self, query):
        while True:
            reply = protocol.REPLIES.decode(await self.client.query(protocol.pack(self.secret, query), timeout=60))
            if reply.status is Status.UNKNOWN_WRITER:
                await self.propose(protocol.Hello())
            elif reply.status not in (Status.RUNNING, Status.LOCKED):
                return reply

    async def write(self, texts, *, in_transaction=False, gives_up=False):
        """Return whether the write was committed."""
        statements = [Statement(sql, [[]], self.chance.randrange(10**12), self.chance.randbytes(16)) for sql in texts]
        status, version = Status.STALE, ""
        while status is not Status.DONE:
            if status is Status.LOCKED:
                await asyncio.sleep(0.05)  # a fault can strike between the rehearsal and the commit
                await self.query(protocol.Share(next(self.serials)))
                if gives_up:  # so another entry follows the rehearsal
                    for _ in range(2):  # the first only releases the lock
                        await self.propose(protocol.Discard(self.secret))
                    return False
            elif in_transaction:
                steps = [SQLStep(StepKind.WRITE, each) for each in statements]
                version = (await self.query(protocol.Speculate(next(self.serials), steps, None))).version
                assert version
            status = (await self.propose(protocol.RunStatements(statements, version))).status
        return True


async def disturb(cluster, fault):
    """Inject the fault while the leader has a rehearsal."""
    while not cluster.nodes[leader := await cluster.leader()].state_machine._speculation.rehearsal:
        await asyncio.sleep(0.01)
    if fault == "cut":
        cluster.cut(leader)
        await asyncio.sleep(7)  # the next leader stops waiting, and commits other writes
        cluster.heal()
    elif fault == "transfer":
        await cluster.nodes[leader].transfer_leadership(None)
    elif fault == "restart a follower":
        await cluster.restart(min(cluster.nodes.keys() - {leader}))
    else:
        cluster.kill(leader, power=fault == "power")
        await asyncio.sleep(1)
        await cluster.start(leader)
    await asyncio.sleep(1)


def state_of(machine):
    def digest():
        yield (yield from machine._replog_whole_digest())

    *_, whole_digest = digest()
    assert whole_digest.parts
    return whole_digest, machine._replog_digest_rows()


async def rehearsals_under_faults():
    loop = asyncio.get_running_loop()
    chance, acknowledged, tokens, CLOCK.monotonic = Random(loop.seed), [], count(), loop.time

    async def keep_writing(writer):
        while not faults.done():
            token, further = next(tokens), chance.choice(FURTHER)
            insert = f"INSERT INTO journal (token, at) VALUES ({token}, CURRENT_TIMESTAMP)"
            texts = [insert, further.format(token=token)]
            if await writer.write(texts, in_transaction=chance.random() < 0.5, gives_up=chance.random() < 0.15):
                acknowledged.append(token)
            await asyncio.sleep(chance.random())

    async def inject_faults():
        for fault in chance.sample(FAULTS, len(FAULTS)):
            await disturb(cluster, fault)

    async with cluster_of(SQLService, snapshot_entries=40) as cluster, asyncio.timeout(120):
        await whole(cluster)
        async with AsyncExitStack() as stack:
            writers = [Writer(await stack.enter_async_context(cluster.client()), chance) for _ in range(3)]
            await writers[0].write(SCHEMA)
            faults = asyncio.create_task(inject_faults())
            await asyncio.gather(faults, *map(keep_writing, writers))
        machines = [cluster.nodes[name].state_machine for name in await whole(cluster)]
        first, *others = map(state_of, machines)
        assert others == [first, first]
        assert not any(node.status().divergences for node in cluster.nodes.values())
        stored = machines[0]._submit(lambda: machines[0]._file.run("SELECT token FROM journal")).result()
        assert Counter(token for (token,) in stored) == Counter(acknowledged)
    return len(acknowledged)


@pytest.mark.parametrize("seed", range(1, 3))
def test_all_nodes_have_each_rehearsed_write_once(seed, adoptions):
    writes = run(rehearsals_under_faults(), seed=seed)
    assert len(adoptions) > writes / 4 > 5


@pytest.mark.parametrize(
    "mutant",
    [
        edit(Speculation.keep, "[each.payload for each in entries] == [rehearsal.payload]", "len(entries) == 1"),
        edit(Rehearsal.finish, "commands.finish(db, entry, is_commit=is_commit(self.payload))", "pass"),
    ],
    ids=["kept for another entry", "the version of the rehearsal stays"],
)
def test_the_scenario_finds_its_mutant(mutant):
    # A node that restarts may notice the wrong state before the scenario compares the nodes.
    with edited(mutant), pytest.raises((AssertionError, ReplayDiverged)):
        run_with_seeds(rehearsals_under_faults)
