"""An idempotency key lasts its ten minutes, however many others arrive."""

import io
import json

import pytest

import replog
from replog.objects import Counter
from replog.replica.sessions.format import SessionChange, SessionOperation
from replog.replica.sessions.table import CLIENT_SESSION_MIN, KEYED_NUMBER_MIN, Limits, Sessions, read_sessions
from replog.types import CommandError
from tests.machinery.mutants.planting import Edit, edited


def limit(monkeypatch, **limits):
    monkeypatch.setattr(Sessions.__init__, "__defaults__", (Limits(idle_ms=60_000, idle_ms_min=1_000, **limits),))


def add(cluster, key, node=None, value=1):
    """Returns the result, or the status of a failure as text."""
    body, headers = b'{"value": %d}' % value, {"Idempotency-Key": key}
    status, body = cluster.http("POST", "/v1/objects/Counter/add?timeout=1", body, headers=headers, node=node)
    return json.loads(body)["result"] if status == 200 else str(status)


def more_keys_than_sessions():
    with replog.testing.cluster(Counter) as cluster:
        cluster.advance(2)
        for number, key in enumerate("abcdef", 1):
            assert add(cluster, key) == number
            cluster.advance(2)

        for name in list(cluster.nodes):
            cluster.run(cluster.nodes[name].take_snapshot())
            cluster.kill(name)
            cluster.restart(name)
            cluster.advance(3)
        for name in cluster.nodes:
            assert [add(cluster, key, name) for key in "abf"] == [1, 2, 6]
            assert add(cluster, "a", name, value=2) == "422"

        cluster.advance(60)
        assert add(cluster, "a") == 7


@pytest.mark.long
def test_a_key_outlasts_more_keys_than_there_are_sessions(monkeypatch):
    limit(monkeypatch, sessions=3)
    more_keys_than_sessions()


@pytest.mark.long
def test_that_finds_a_table_which_evicts_keys(monkeypatch):
    limit(monkeypatch, sessions=3)
    mutant = Edit("replog.replica.sessions.table", "Sessions.late", "self._keeps_keys and", "False and")
    with edited(mutant), pytest.raises(AssertionError):
        more_keys_than_sessions()


@pytest.mark.long
@pytest.mark.parametrize("at_leader", [True, False])
def test_beyond_the_limit_a_new_key_waits_while_retries_and_clients_are_served(at_leader, monkeypatch):
    limit(monkeypatch, keys=3)
    with replog.testing.cluster(Counter, size=2) as cluster:
        cluster.advance(2)
        name = next(each for each in cluster.nodes if (each == cluster.leader()) == at_leader)

        assert [add(cluster, key, name) for key in "abc"] == [1, 2, 3]
        assert [add(cluster, key, name) for key in "da"] == ["429" if at_leader else "504", 1]
        assert cluster.call(Counter().add, 1) == 4

        cluster.advance(61)
        assert add(cluster, "d", name) == 5


def use(sessions, key, result):
    sessions.change([SessionChange(SessionOperation.OPEN, CLIENT_SESSION_MIN + key, sessions.time)])
    sessions.late(CLIENT_SESSION_MIN + key, KEYED_NUMBER_MIN, result)


def retried(sessions, key):
    result = sessions.first_result(CLIENT_SESSION_MIN + key, KEYED_NUMBER_MIN)
    return result if isinstance(result, bytes) else result.kind


def copy_of(sessions):
    sessions.freeze().write(file := io.BytesIO())
    copy = read_sessions(io.BytesIO(file.getvalue()), 0)
    copy.limits = sessions.limits
    copy.begin_keeping_keys()
    return copy


def test_keys_of_an_earlier_version_are_kept_and_large_results_go_before_any_key():
    sessions, failure = Sessions(Limits(idle_ms=100, all_result_bytes=30)), CommandError("KeyError", "tea")
    use(sessions, 0, b"first" * 3)
    sessions.begin_keeping_keys()
    sessions.advance(10)
    use(sessions, 1, failure)
    use(sessions, 2, b"")

    for table in (copy_of(sessions), sessions):
        assert [retried(table, key) for key in range(3)] == [b"first" * 3, "KeyError", b""]
        use(table, 3, b"more")
        assert [retried(table, key) for key in range(4)] == ["OutcomeUnknown", "KeyError", b"", b"more"]
        table.advance(100)
        assert [retried(copy_of(table), key) for key in range(2)] == ["SessionExpired", "KeyError"]
        table.end_all()
        assert not table.keys
