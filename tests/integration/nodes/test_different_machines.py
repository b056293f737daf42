"""A node that was started with another state machine than the others."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator

import pytest

from replog.client.cluster_report import ClusterReport, report_of
from replog.errors import ReplogError, UpgradePending
from replog.kv.store import KeyValueStore
from replog.objects import Counter, Replicated
from replog.statemachine import StateMachine
from replog.testing.shell import VirtualCluster, run
from tests.unit.objects.samples import Accounts, Flags
from tests.unit.replica.harness import Register


def report(cluster: VirtualCluster) -> ClusterReport:
    return report_of({name: json.loads(node.status().to_json()) for name, node in cluster.nodes.items()})


@pytest.mark.long
def test_nodes_with_different_state_machines_are_named_in_the_status_and_in_every_log(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        machines = iter([Register(), KeyValueStore(), KeyValueStore(), KeyValueStore()])
        async with VirtualCluster(lambda: next(machines)) as cluster:
            await cluster.leader()
            await cluster.advance(5.0)

            (note,) = report(cluster).notes
            assert "KeyValueStore on n2, n3; Register on n1" in note
            warnings = [each.getMessage() for each in caplog.records if "state machine" in each.getMessage()]
            assert sorted(each[:2] for each in warnings) == ["n1", "n1", "n2", "n3"]

            await cluster.restart("n1")
            await cluster.advance(5.0)
            assert not report(cluster).notes

    run(main(), seed=1)


@pytest.mark.parametrize("right", [KeyValueStore, Flags])
def test_a_node_that_cannot_read_the_snapshot_of_another_machine_says_where_it_is_and_what_to_do(
    right: Callable[[], StateMachine | Flags],
) -> None:
    async def main() -> None:
        machines: Iterator[StateMachine | Flags] = iter([Register(), right()])
        async with VirtualCluster(lambda: next(machines), count=1) as cluster:
            node = cluster.nodes[await cluster.leader()]
            await node.propose(b"a")
            await node.take_snapshot()
            await cluster.stop("n1")

            with pytest.raises(
                ReplogError,
                match=r"data holds the data of a custom StateMachine, .* Start it as before",
            ):
                await cluster.start("n1")

    run(main(), seed=1)


@pytest.mark.long
def test_nodes_with_different_objects_are_named(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        machines: Iterator[Replicated] = iter([Counter(), Flags(), Flags()])
        async with VirtualCluster(lambda: next(machines)) as cluster:
            await cluster.leader()
            await cluster.advance(5.0)

            note, rollout = report(cluster).notes
            assert "objects Counter on n1; objects Flags on n2, n3" in note
            assert rollout.startswith("a rollout is in progress")
            with pytest.raises(UpgradePending, match="still to be upgraded: n1"):
                await cluster.nodes["n2"].call(Flags().put, "dark", True)

    run(main(), seed=1)
    assert "n2: different state machines: this node has objects Flags, but n1 has objects Counter" in caplog.text


def test_an_upgrade_that_adds_an_object_is_no_other_state_machine(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        machines: Iterator[list[Replicated]] = iter([[Flags()], [Flags(), Accounts()], [Flags()]])
        async with VirtualCluster(lambda: next(machines)) as cluster:
            await cluster.leader()
            assert not [note for note in report(cluster).notes if not note.startswith("a rollout")]

    run(main(), seed=1)
    assert "state machine" not in caplog.text
