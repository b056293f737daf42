from __future__ import annotations

import logging
from typing import Any

import pytest

from replog.config import ClusterConfig
from replog.security.callers import ANONYMOUS
from replog.testing.shell import VirtualCluster, run
from replog.transport import inbound
from tests.integration.services.transport_nodes import Endpoint, reply, running, until
from tests.unit.replica.harness import Register


async def test_a_newer_stream_of_the_same_node_takes_the_older_ones_place() -> None:
    old, new, b = Endpoint("a"), Endpoint("a"), Endpoint("b")
    async with running(old, new, b):
        old.transport.set_peers({"b": b.address})
        await until(lambda: old.transport.connected)
        new.transport.set_peers({"b": b.address})
        await until(lambda: new.transport.connected)
        old.transport.send([reply("a", "b", 1)])
        await until(lambda: not old.transport.connected or old.lost)
        new.transport.send([reply("a", "b", 2)])
        await until(lambda: b.received)

        assert reply("a", "b", 1) not in b.received


@pytest.mark.parametrize(
    ("theirs", "words"),
    [
        ({"cluster_id": "other"}, "cluster_id: found 'other', expected 'test'"),
        ({"fingerprint": ClusterConfig(tick_ms=7).fingerprint()}, "tick_ms: found '7', expected '20'"),
        ({"incarnation": 9}, "incarnation: found '9', expected '1'"),
        ({"epoch": 0}, "epoch: found '0', expected '2'"),
    ],
)
async def test_an_unknown_node_is_refused_with_both_values_and_delivers_nothing(
    theirs: dict[str, Any], words: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, "replog.transport")
    a, b = Endpoint("a", **{"epoch": 2, **theirs}), Endpoint("b", epoch=2, expected_incarnation=lambda _: 1)
    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        a.transport.send([reply("a", "b", 1)])
        await until(lambda: a.transport.peer_error("b"))

        assert words in a.transport.peer_error("b")
        assert words in caplog.text
        assert b.transport.counters.refused >= 1
        assert b.received == []
        assert a.transport.connected == ()


async def test_a_refusal_is_logged_once_for_each_reason(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING, "replog.transport")
    a, b = Endpoint("a", fingerprint=ClusterConfig(tick_ms=7).fingerprint()), Endpoint("b")

    def told(words: str) -> list[str]:
        return [record.getMessage() for record in caplog.records if words in record.getMessage()]

    async with running(a, b):
        a.transport.set_peers({"b": b.address})
        await until(lambda: b.transport.counters.refused >= 3)
        assert [line.partition(":")[0] for line in sorted(told("tick_ms"))] == ["a", "b"]

        a.identity.cluster_id = "other"
        before = b.transport.counters.refused
        await until(lambda: b.transport.counters.refused >= before + 3)

        assert [line.partition(":")[0] for line in sorted(told("cluster_id"))] == ["a", "b"]
        assert len(told("tick_ms")) == 2


def test_refusals_of_ever_new_names_are_not_remembered_for_ever(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """When there are too many, all are forgotten. So a known one is news once more."""
    monkeypatch.setattr(inbound, "REFUSALS_REMEMBERED_MAX", 3)
    caplog.set_level(logging.WARNING, "replog.transport")
    connections = Endpoint("b").transport.inbound

    for stranger in ("s1", "s1", "s2", "s3", "s1", "s4", "s1"):
        connections.report_refused(stranger, "somewhere", ANONYMOUS, "no")

    told = [record.getMessage().split()[2] for record in caplog.records]
    assert told == ["s1", "s2", "s3", "s4", "s1"]


async def test_a_wiped_peer_is_noticed_in_both_directions() -> None:
    a = Endpoint("a", expected_incarnation=lambda _: 1)
    wiped = Endpoint("b", incarnation=2)
    async with running(a, wiped):
        a.transport.set_peers({"b": wiped.address})
        await until(lambda: a.transport.peer_error("b"))
        assert "incarnation: found '2', expected '1'" in a.transport.peer_error("b")
        wiped.transport.set_peers({"a": a.address})
        await until(lambda: wiped.transport.peer_error("a"))

        assert "incarnation: found '2', expected '1'" in wiped.transport.peer_error("a")


async def test_another_node_at_the_address_is_refused() -> None:
    a, c = Endpoint("a"), Endpoint("c")
    async with running(a, c):
        a.transport.set_peers({"b": c.address})
        await until(lambda: a.transport.peer_error("b"))

        assert "target: found 'b', expected 'c'" in a.transport.peer_error("b")


@pytest.mark.parametrize(
    ("end", "said"),
    [("", []), ("kill", ["n1: the connection", "n3: the connection"]), ("stop", ["n1: n2 at", "n3: n2 at"])],
)
@pytest.mark.long
def test_the_log_tells_of_a_node_that_is_away_and_not_of_nodes_that_start_and_stop_together(
    end: str, said: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, "replog")

    async def main() -> None:
        async with VirtualCluster(Register) as cluster:
            await cluster.leader()
            if end == "kill":
                cluster.kill("n2")
            elif end == "stop":
                await cluster.stop("n2")
            await cluster.advance(10)

    run(main(), seed=1)

    assert [" ".join(line.split()[:3]) for line in sorted(caplog.messages)] == said
