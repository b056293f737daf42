"""A bug fix, another Python and another SQLite roll out and back on processes under traffic."""

import asyncio
import itertools
import os
import shutil
from contextlib import closing

import pytest

from replog.sqlite import dbapi

pytestmark = pytest.mark.long

SHOP = """
import replog

class Shop(replog.Replicated):
    def __init__(self):
        self.orders: dict[int, float] = {}

    @replog.command
    def order(self, number: int) -> float:
        from prices import gross

        self.orders[number] = float(gross(151))
        return self.orders[number]

    @replog.query
    def all(self) -> dict[int, float]:
        return self.orders
"""


@pytest.fixture
def other_python():
    """An interpreter with replog, whose Python is at least 3.12 and whose SQLite reads JSON5."""
    if not (path := shutil.which(os.environ.get("OTHER_PYTHON", ""))):
        pytest.skip("needs OTHER_PYTHON")
    return path


def release(directory, price):
    """Write the application, and return the words that put it on a node's path."""
    directory.mkdir()
    (directory / "shop.py").write_text(SHOP)
    (directory / "prices.py").write_text(f"def gross(cents):\n    return {price}\n")
    return "env", f"PYTHONPATH={directory}"


async def roll_out_and_back(cluster, old, new, write, read):
    """Return the outcome of a write before, between and after the two rollouts."""
    outcomes, numbers, is_over = {}, itertools.count(), False

    async def write_next():
        number = next(numbers)
        outcomes[number] = await write(number)
        return outcomes[number]

    async def traffic():
        while not is_over:
            await write_next()
            await asyncio.sleep(0.02)

    async def check(name):
        acknowledged = dict(outcomes)
        assert acknowledged.items() <= (await read(name)).items()

    stages, writer = [await write_next()], asyncio.create_task(traffic())
    try:
        for cluster.command in (new, old):
            for name in cluster.nodes:
                (process := cluster.process(name)).terminate()
                assert await asyncio.to_thread(process.wait, 60) == 0
                cluster.start(name)
                await cluster.wait_serving(name)
                await check(name)
            stages.append(await write_next())
    finally:
        is_over = True
        await writer
    async with asyncio.timeout(60):
        while any(not each or each["rollout"] for each in (await cluster.statuses()).values()):
            await asyncio.sleep(0.1)
    for name, status in (await cluster.statuses()).items():
        await check(name)
        assert (status["divergences"], status["disputed_since"]) == (0, None)
    return stages


async def roll_shop(cluster, old, new):
    exec(SHOP, scope := {"__name__": __name__})
    shop, cluster.command = scope["Shop"](), old
    cluster.start_all()
    await cluster.wait_serving()

    async def read(name):
        async with cluster.client_of(name) as client:
            return await client.options(timeout=60).read(shop.all)

    async with cluster.client() as client:
        return await roll_out_and_back(
            cluster, old, new, lambda number: client.options(timeout=60).call(shop.order, number), read
        )


async def test_a_rounding_fix_in_a_helper(make_cluster, tmp_path):
    cluster = make_cluster(process={"app": "shop:Shop"}, secure=True)
    old = (*release(tmp_path / "old", "cents * 119 // 100"), *cluster.command)
    new = (*release(tmp_path / "new", "round(cents * 1.19)"), *cluster.command)
    assert await roll_shop(cluster, old, new) == [179, 180, 179]


async def test_another_python_that_sums_floats_differently(make_cluster, tmp_path, other_python):
    cluster = make_cluster(process={"app": "shop:Shop"})
    path = release(tmp_path / "shop", "sum([0.1] * 10)")
    stages = await roll_shop(cluster, (*path, *cluster.command), (*path, other_python, *cluster.command[1:]))
    assert stages == [sum([0.1] * 10), 1.0, sum([0.1] * 10)]


async def test_another_sqlite_that_accepts_more_statements(make_cluster, other_python):
    cluster = make_cluster(process={"app": "sql"})
    cluster.start_all()
    await cluster.wait_serving()

    def execute(sql, *values):
        addresses = ",".join(node.address for node in cluster.nodes.values())
        with closing(dbapi.connect(addresses, isolation_level=None, timeout=60)) as db:
            return db.execute(sql, values).fetchall()

    def write(number):
        try:
            return execute("INSERT INTO docs VALUES (?, json(?)) RETURNING doc", number, "{'a': 1}")[0][0]
        except dbapi.OperationalError as error:
            if "malformed JSON" not in str(error):
                raise
        return execute("INSERT INTO docs VALUES (?, 'rejected') RETURNING doc", number)[0][0]

    async def read(_name):
        return dict(await asyncio.to_thread(execute, "SELECT * FROM docs"))

    await asyncio.to_thread(execute, "CREATE TABLE docs (number INTEGER PRIMARY KEY, doc)")
    new = (other_python, *cluster.command[1:])
    stages = await roll_out_and_back(cluster, cluster.command, new, lambda n: asyncio.to_thread(write, n), read)
    own = "rejected" if dbapi.sqlite_version_info < (3, 42) else '{"a":1}'
    assert stages == [own, '{"a":1}', own]
