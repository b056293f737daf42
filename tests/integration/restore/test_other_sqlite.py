"""A SQL backup is restored with a SQLite that accepts other statements."""

import asyncio
import sqlite3
from contextlib import closing, suppress
from functools import partial

import pytest
from msgspec.structs import replace

from replog.sqlite import SQLService, dbapi
from tests.compat.test_backup_format import rewrite
from tests.integration.restore.clusters import configure, replog, restore_all
from tests.integration.restore.test_verified import node_of

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("old_versions")]
CONNECT, VERSION = sqlite3.connect, sqlite3.sqlite_version


@pytest.fixture
def use_sqlite(monkeypatch):
    def use(version, *, is_lenient):
        def connect(*arguments, **options):
            connection = CONNECT(*arguments, **options)
            connection.create_function("json", 1, str if is_lenient else int, deterministic=True)
            return connection

        monkeypatch.setattr(sqlite3, "connect", connect)
        monkeypatch.setattr(sqlite3, "sqlite_version", version)

    return use


def write(address):
    with closing(dbapi.connect(address, isolation_level=None)) as single, closing(dbapi.connect(address)) as db:
        single.execute("CREATE TABLE events (doc)")
        single.execute("CREATE TABLE orders (item)")
        single.execute("INSERT INTO events VALUES (json(?))", ["1"])
        with suppress(sqlite3.OperationalError):
            single.execute("INSERT INTO events VALUES (json(?))", ["lenient"])
        for number in range(3):
            with db:
                db.execute("INSERT INTO orders VALUES (?)", [number])


async def back_up_without_outcomes(directory):
    async with node_of(*configure(directory / "old", "n1", cluster_version_max=8), SQLService()) as node:
        await node.read_barrier()
        await node.take_snapshot()
        await asyncio.to_thread(write, node.bound_address)
        await node.create_backup(directory / "saved")
    rewrite(directory / "saved", partial(replace, outcomes=()))
    return directory / "saved"


async def restored_orders(backup, configs, *options):
    def count(address):
        with closing(dbapi.connect(address)) as db:
            return db.execute("SELECT count(*) FROM orders").fetchone()[0]

    await asyncio.to_thread(restore_all, backup, configs, "--force", *options)
    async with node_of(*configs, SQLService()) as node:
        return await asyncio.to_thread(count, node.bound_address)


@pytest.mark.parametrize("was_lenient", [False, True])
async def test_lost_transactions_are_found_without_outcomes_and_both_remedies_work(tmp_path, use_sqlite, was_lenient):
    use_sqlite(VERSION, is_lenient=was_lenient)
    backup, new = await back_up_without_outcomes(tmp_path), configure(tmp_path / "new", "a")
    use_sqlite("3.999.0", is_lenient=not was_lenient)

    done = await asyncio.to_thread(replog, "backup", "restore", backup, "--config", *new)

    assert done.code == 1
    assert f"start the node with SQLite {VERSION}" in " ".join(done.err.split())
    assert await restored_orders(backup, new, *done.err.split()[-3:-1]) == 0
    use_sqlite(VERSION, is_lenient=was_lenient)
    assert await restored_orders(backup, new) == 3


async def test_another_sqlite_with_the_same_outcomes_only_gets_a_warning(tmp_path, use_sqlite):
    use_sqlite(VERSION, is_lenient=False)
    backup = await back_up_without_outcomes(tmp_path)
    use_sqlite("3.999.0", is_lenient=False)

    done = await asyncio.to_thread(replog, "backup", "restore", backup, "--dry-run")

    assert f"SQLite {VERSION} wrote the backup, and this is SQLite 3.999.0, with which" in done.out
    assert await restored_orders(backup, configure(tmp_path / "new", "a")) == 3
