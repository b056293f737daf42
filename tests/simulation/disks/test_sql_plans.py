"""Nodes that restart at different points store the same query results and random values."""

from contextlib import suppress

import pytest

from replog.errors import CommandFailed
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import cluster_of, whole
from tests.simulation.disks.test_bad_sql import Synchronous
from tests.unit.sqlite.test_planner import CHANGES, FIRST_FOUND, ORDERS

pytestmark = pytest.mark.long
MUTANTS = {
    "no reload": Edit("replog.sqlite.planner", "Statistics.after_statement", "load_afresh(connection)", "pass"),
    "no reload after a definition": Edit(
        "replog.sqlite.planner", "Statistics.after_statement", " or _has_statistics(connection)", ""
    ),
    "local randomness": Edit(
        "replog.sqlite.replaced_functions",
        "ReplacedFunctions.random_bytes",
        "_random_stream().blob(size)",
        'built_in("randomblob", [size])',
    ),
}


async def nodes_agree():
    async with cluster_of(Synchronous, snapshot_entries=4) as cluster, cluster.client() as client:
        await whole(cluster)
        await client.propose(f"{ORDERS}; CREATE TABLE found (id, random CHECK (random REGEXP '.'))".encode())
        for number, (sql, _) in enumerate(CHANGES):
            with suppress(CommandFailed):
                await client.propose(sql.encode())
            victim = cluster.names[number % 3]
            await cluster.nodes[victim].read_barrier()
            await cluster.nodes[victim].take_snapshot()  # or its replay would repeat what the others did
            cluster.kill(victim, power=True)
            await cluster.start(victim)
            await whole(cluster)
            await client.propose(f"INSERT INTO found VALUES (({FIRST_FOUND}), rand() || uuidv4())".encode())
            states = {await node.query(b"SELECT * FROM found") for node in cluster.nodes.values()}
            assert len(states) == 1, "the nodes differ"
        for node in cluster.nodes.values():
            assert (await node.query(b"SELECT id FROM found")).decode() == repr([(plan,) for _, plan in CHANGES])
            assert (node.failure, node.status().divergences) == (None, 0)


def test_nodes_agree():
    run(nodes_agree(), seed=1)


@pytest.mark.parametrize("name", MUTANTS)
def test_the_scenario_finds_a_mutant(name):
    with edited(MUTANTS[name]), pytest.raises(AssertionError, match="the nodes differ"):
        run(nodes_agree(), seed=1)
