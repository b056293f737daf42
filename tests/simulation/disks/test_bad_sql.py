"""Bad SQL on whole nodes, which checkpoint and restart at different points."""

import asyncio
from contextlib import closing, suppress

import pytest

from replog.errors import CommandFailed, QueryFailed
from replog.testing.shell import run
from tests.compat.test_sql_rules_13 import HINDERED, OFF, SCHEMA, STATE, local_copy
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import cluster_of, whole
from tests.unit.sqlite.test_containment import BAD_COMMANDS, SEARCH, STALE_INDEX, Sql, shrink_limits
from tests.unit.sqlite.test_recursion import INDEX, RUNAWAYS, TOO_LARGE
from tests.unit.sqlite.test_reentry import HAZARDS, WRITE

FROM_VERSION_8 = (RUNAWAYS["growing"], TOO_LARGE), (f"{INDEX}; {HAZARDS['rebuild'][1]}; {WRITE}", "can crash SQLite")
ENDLESS = "WITH r (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT n FROM r"


class Synchronous(Sql):
    def checkpoint(self, checkpoint):
        flush = super().checkpoint(checkpoint)
        flush()  # in virtual time a crash must not race with a real thread
        return flush


async def bad_requests_fail_alone():
    async with cluster_of(Synchronous) as cluster, cluster.client() as client:
        await whole(cluster)
        await client.propose(STALE_INDEX.encode())
        for number, (sql, message) in enumerate([*BAD_COMMANDS.values(), *FROM_VERSION_8], 1):
            await client.propose(b"INSERT INTO t VALUES (%d)" % number)
            with pytest.raises(CommandFailed) as failed:
                await client.propose(sql.encode())
            assert message in str(failed.value)
            with pytest.raises(QueryFailed, match="malformed"):
                await client.query(SEARCH.encode())
            await asyncio.sleep(1)
            for node in cluster.nodes.values():
                assert await node.query(b"SELECT count(*) FROM t") == b"[(%d,)]" % number
                assert (node.failure, node.status().divergences) == (None, 0)
            cluster.kill(victim := cluster.names[number % 3], power=True)
            await cluster.start(victim)
            await whole(cluster)


def test_bad_requests_fail_alone(monkeypatch):
    shrink_limits(monkeypatch)
    run(bad_requests_fail_alone(), seed=1)


def test_the_scenario_finds_a_redo_that_drops_commands(monkeypatch):
    shrink_limits(monkeypatch)
    edit = Edit("replog.sqlite.transaction", "OpenTransaction._redo", "in self._batches:", "in self._batches[:1]:")
    with edited(edit), pytest.raises(AssertionError):
        run(bad_requests_fail_alone(), seed=1)


async def hidden_keys_return():
    with closing(local_copy()) as local:
        async with cluster_of(Synchronous, snapshot_entries=10) as cluster, cluster.client() as client:
            await whole(cluster)
            await client.propose(f"DROP TABLE t; {OFF}; {SCHEMA}".encode())
            for number, sql in enumerate(HINDERED):
                with suppress(CommandFailed):  # the first of these aborts the node's transaction
                    await client.propose(f"{OFF}; INSERT INTO lost (v) {ENDLESS}".encode())
                with suppress(CommandFailed):
                    await client.propose(f"{OFF}; {sql}; INSERT INTO lost (v) VALUES (-1)".encode())
                await client.propose(f"{OFF}; {sql}".encode())
                local.execute(sql)
                cluster.kill(victim := cluster.names[number % 3], power=True)
                await cluster.start(victim)
                await whole(cluster)
                for node in cluster.nodes.values():
                    for query in STATE:
                        assert (await node.query(query.encode())).decode() == repr(local.execute(query).fetchall())
                    assert (node.failure, node.status().divergences) == (None, 0)


def test_hidden_keys_return_after_failures_and_restarts(monkeypatch):
    shrink_limits(monkeypatch)
    run(hidden_keys_return(), seed=1)


def test_the_scenario_finds_keys_that_stay_hidden(monkeypatch):
    shrink_limits(monkeypatch)
    edit = Edit("replog.sqlite.hidden_keys", "HiddenKeys.restore", "connection, restored)", "connection, restored[1:])")
    with edited(edit), pytest.raises(AssertionError):
        run(hidden_keys_return(), seed=1)
