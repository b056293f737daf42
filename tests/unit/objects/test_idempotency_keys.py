"""A node reports that the cluster forgets idempotency keys before their ten minutes are over."""

import json

import pytest

import replog
from replog.events import EventLogService
from replog.objects import Counter
from replog.replica.sessions.table import Limits, Sessions


@pytest.mark.parametrize("at_leader", [True, False])
def test_keys_that_are_forgotten_early_are_reported_until_that_is_over(at_leader, monkeypatch, caplog):
    def add(key):
        headers = {"Idempotency-Key": key}
        status, body = cluster.http("POST", "/v1/objects/Counter/add", b'{"value": 1}', headers=headers, node=name)
        assert status == 200, body
        return json.loads(body)["result"]

    monkeypatch.setattr(Sessions.__init__, "__defaults__", (Limits(idle_ms=20_000, sessions=3, idle_ms_min=1_000),))
    with replog.testing.cluster(Counter, size=2) as cluster:
        name = next(each for each in cluster.nodes if (each == cluster.leader()) == at_leader)
        node = cluster.nodes[name]
        assert list(map(add, "abca")) == [1, 2, 3, 1]
        assert not node.status().warnings

        cluster.advance(2)
        assert list(map(add, "da")) == [4, 5]  # the retry has run again
        assert "a retry can run its command twice" in node.status().warnings["idempotency_keys_evicted"]
        assert caplog.text.count("a retry can run its command twice") == 1

        cluster.advance(21)
        assert add("e") == 6
        assert not node.status().warnings


def test_the_nodes_of_another_service_report_it_too(monkeypatch):
    def append(key):
        body = b'{"stream": "orders", "data": "paid"}'
        assert cluster.http("POST", "/v1/events/append", body, headers={"Idempotency-Key": key})[0] == 200

    monkeypatch.setattr(Sessions.__init__, "__defaults__", (Limits(idle_ms=20_000, sessions=1, idle_ms_min=1_000),))
    with replog.testing.cluster(EventLogService, size=1) as cluster:
        append("a")
        cluster.advance(2)
        append("b")
        assert "idempotency_keys_evicted" in cluster.nodes[cluster.leader()].status().warnings
