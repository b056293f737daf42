"""A SQLAlchemy application keeps its invariants while leaders are killed."""

import asyncio
import random
import threading
from contextlib import closing

import pytest
import sqlalchemy as sa

from replog.blocking import ReplogClient
from replog.sqlite import dbapi
from tests.integration.sql import bank

pytestmark = [pytest.mark.fault, pytest.mark.long]


def tables_of(address):
    with ReplogClient([address], follow_leader=False, tls="") as client, closing(dbapi.connect(client)) as db:
        return [db.execute(f"SELECT * FROM {table} ORDER BY id").fetchall() for table in ("accounts", "transfers")]


async def test_a_migration_and_transfers_survive_leader_kills(make_cluster):
    cluster = make_cluster(process={"app": "sql"})
    cluster.start_all()
    await cluster.wait_serving()
    engine = sa.create_engine(f"sqlite+replog://?endpoints={','.join(cluster.addresses)}&timeout=120")
    bank.create(engine)
    acknowledged, stop = [bank.transfer(engine, 1, 2, 3)], threading.Event()

    def work(rng):
        while not stop.is_set():
            acknowledged.append(bank.transfer(engine, *rng.sample(bank.ACCOUNTS, 2), rng.randrange(1, 50)))

    async def kill_leader():
        cluster.kill(leader := await cluster.wait_leader())
        await cluster.wait_leader(other_than=leader)
        cluster.start(leader)
        await cluster.wait_serving(leader)

    async def progress():
        wanted = len(acknowledged) + 20
        while len(acknowledged) < wanted and not workers.done():
            await asyncio.sleep(0.01)

    with engine.begin() as connection:
        bank.migrate(connection)
        await kill_leader()
    workers = asyncio.gather(*(asyncio.to_thread(work, random.Random(seed)) for seed in range(4)))
    try:
        for _ in range(2):
            await progress()
            await kill_leader()
        await progress()
    finally:
        stop.set()
        await workers
        engine.dispose()

    balances = dict.fromkeys(bank.ACCOUNTS, 1000)
    for _, payer, payee, amount, _ in acknowledged:
        balances[payer] -= amount
        balances[payee] += amount
    for address in cluster.addresses:
        tables = await asyncio.to_thread(tables_of, address)
        assert tables == [[(*account, "EUR") for account in balances.items()], sorted(acknowledged)]
