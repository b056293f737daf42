"""`replog events`, and with it the blocking API, against a node in this process."""

import io
import json
from itertools import islice
from pathlib import Path

import pytest

from replog import blocking
from replog.kv import KeyValueStore
from replog.security.identity import ClientRole
from tests.support.certificates import Authority
from tests.unit.events.support import embedded_node, holders_of

pytestmark = pytest.mark.slow


@pytest.fixture
def node(tmp_path, monkeypatch):
    with embedded_node(tmp_path) as node:
        monkeypatch.setenv("REPLOG_ENDPOINTS", node.bound_address)
        monkeypatch.setenv("REPLOG_CERTIFICATES", "")
        yield node


def test_append_read_list_and_tail(replog, node, monkeypatch):
    def run(*arguments, stdin=b""):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        outcome = replog(*arguments)
        assert (outcome.code, outcome.err) == (0, "")
        return outcome.out.splitlines()

    assert run("events", "append", "a", "one", "two", "--expected-version", 0) == ["1", "2"]
    assert run("events", "append", "b", "--expected-version", 0, stdin=b"three\r\n\nfive") == ["3", "4", "5"]
    assert run("events", "append", "c", "--whole", "--json", stdin=b"\xff\n") == ['{"position":6}']
    assert run("events", "list") == ["a\t2", "b\t3", "c\t1"]
    assert run("events", "read", "b", "--data-only", "--since", "5m ago") == ["three", "", "five"]
    assert run("events", "read", "a", "--backwards", "-n", 1)[0].split("\t")[2:] == ["a", "2", "two"]
    rows = [json.loads(line) for line in run("events", "read", "--json")]
    assert (rows[0]["data"], rows[5]["data_base64"]) == ("one", "/wo=")
    assert run("events", "read", "--after", rows[0]["cursor"], "-n", 1, "--data-only") == ["two"]

    subscribe = blocking.EventLog.subscribe

    def with_one_live_record(log, stream, **options):
        records = subscribe(log, stream, **options)
        yield from islice(records, 1)
        log.append("b", b"live")
        yield next(records)

    monkeypatch.setattr(blocking.EventLog, "subscribe", with_one_live_record)
    assert run("events", "tail", "b", "-n", 1, "--data-only") == ["five", "live"]
    conflict = replog("events", "append", "a", "x", "--expected-version", 0)
    assert (conflict.code, "is at version 2, not 0" in conflict.err) == (1, True)


def test_a_record_is_one_line_of_five_fields_in_a_pipe(replog, node):
    log, data = blocking.EventLog(node), b'{"a":\t"\\"}\r\n'
    log.append("x\ty", data)
    with log.consumer("two\nlines", "x\ty"):
        assert replog("events", "consumers").out == "two\\nlines\tx\\ty\tcommitted 0\tlag 1\theld\n"

    assert replog("events", "read").out.split("\t")[2:] == ["x\\ty", "1", '{"a":\\t"\\"}\\r\\n\n']
    assert replog("events", "list").out == "x\\ty\t1\n"
    assert replog("events", "read", "--data-only").out == data.decode() + "\n"


def test_retention_and_consumers(replog, node):
    log = blocking.EventLog(node)
    log.append_batch([("in", b"1"), ("in", b"2")])
    with log.consumer("copier", "in", idle_timeout=0) as consumer:
        consumer.commit(next(consumer), append=[("out", b"1")])
        assert [each.data for each in consumer] == [b"2"]

    assert replog("events", "consumers").out == "copier\tin\tcommitted 1\tlag 1\tfree\n"
    assert [replog("events", "delete-consumer", "copier").code for _ in range(2)] == [0, 1]
    assert "max age: 604800 s" in replog("events", "retention", "--max-age", "7d").out
    assert "max age: 604800 s\nmax size: 1" in replog("events", "retention", "--max-size", "1GiB").out
    assert replog("events", "retention", "--max-age", "0s").code == 2
    assert "needs a unit" in replog("events", "retention", "--max-age", "7").err
    assert "no consumer" in replog("events", "reset-consumer", "nobody").err
    assert "valid Unicode" in replog("events", "append", "\udcff", "data").err
    replog("events", "retention", "--max-age", "unlimited")
    info = json.loads(replog("events", "info", "--json").out)
    assert (info["last_position"], info["max_age"], info["max_bytes"]) == (3, None, 1 << 30)


def test_a_cluster_with_another_service_is_named_as_the_cause(replog, tmp_path):
    with embedded_node(tmp_path, KeyValueStore) as node:
        for arguments in (["append", "a", "x"], ["read"]):
            outcome = replog("events", *arguments, "-e", node.bound_address, "--certificates", "")
            assert (outcome.code, "does not host the event log" in outcome.err) == (1, True)


def test_a_file_comes_back_as_it_went_in(replog, node):
    blocking.EventLog(node).append("files", b"two\tfields\nno break at the end")

    assert replog("events", "read", "files", "--whole").out == "two\tfields\nno break at the end"


def test_ids_prefixes_deletion_and_erasure(replog, node, tmp_path):
    for _ in range(2):
        assert replog("events", "append", "user-secret", "secret", "--id", 7, "--header", "a=b=c").out == "1\n"
    replog("events", "append", "other", "one", "two")
    row = json.loads(replog("events", "read", "--prefix", "user-", "--json").out)
    assert (row["id"], row["headers"]) == ("7", {"a": "b=c"})
    assert "exactly one record" in replog("events", "append", "a", "1", "2", "--id", 7).err
    assert "no stream 'user-*'" in replog("events", "erase", "other", "user-*").err

    assert replog("events", "delete", "other", "--before-version", 2).code == 0
    assert "erased on n1" in replog("events", "erase", "user-secret").out

    assert replog("events", "read", "--data-only").out == "two\n"
    assert holders_of("secret", tmp_path) == []


def test_an_erasure_that_is_refused_deletes_nothing(replog, tmp_path):
    authority = Authority(tmp_path)
    with embedded_node(tmp_path / "data", certificates=str(Path(authority.node("n1").certificate).parent)) as node:
        (log := blocking.EventLog(node)).append("a", b"kept")
        writer = Path(authority.client("ann", ClientRole.WRITER).certificate).parent

        outcome = replog("events", "erase", "a", "-e", node.bound_address, "--certificates", writer)

        assert "role admin" in outcome.err
        assert [each.data for each in log.read()] == [b"kept"]


def test_dead_letters_are_shown_redelivered_discarded_and_named_by_an_erasure(replog, node):
    def give_up():
        with log.consumer(
            "c", "in", shared=True, max_attempts=1, dead_letter_stream="failed", idle_timeout=0
        ) as worker:
            return [worker.retry(each) or each.data for each in worker]

    log = blocking.EventLog(node)
    log.append("in", b"job", id="1")
    assert give_up() == [b"job"]
    assert replog("events", "consumers").out == "c\tin\tcommitted 1\tlag 0\tshared\tdead letters 1\n"
    assert "dead letters ('c' has 1)" in replog("status").out

    assert [replog("events", "redeliver", "c", "--json").out for _ in range(2)] == [
        '{"redelivered":1}\n',
        '{"redelivered":0}\n',
    ]
    assert give_up() == [b"job"]
    assert replog("events", "discard-dead-letters", "c").out == "dead letters of c discarded: 1\n"
    assert "keeps its commits" in replog("events", "reset-consumer", "c", "--keep-commits").out
    assert give_up() == []
    assert "no consumer" in replog("events", "redeliver", "nobody").err

    assert "dead-letter streams 'failed' may still hold" in replog("events", "erase", "in").out
    assert "dead-letter" not in replog("events", "erase", "failed").out


def test_records_in_backoff_are_shown_and_run_on_request(replog, node):
    log = blocking.EventLog(node)
    log.append("in", b"job", id="1")
    with log.consumer("c", "in", shared=True) as worker:
        worker.retry(next(worker), delay=3600)

    row = json.loads(replog("events", "backoff", "c", "--json").out)

    assert (row["stream"], row["data"], row["attempts"], row["next_attempt"] > row["time"]) == ("in", "job", 1, True)
    time = f"next attempt {row['next_attempt']}"
    assert replog("events", "backoff", "c").out == f"{time}\tattempts 1\t1\t{row['time']}\tin\t1\tjob\n"
    assert replog("events", "consumers").out == f"c\tin\tcommitted 0\tlag 1\tshared\tin backoff 1\t{time}\n"
    assert replog("events", "retry-now", "c").out == "records of c taken out of backoff: 1\n"
    assert replog("events", "backoff", "c").out == ""
    assert all("no consumer" in replog("events", each, "nobody").err for each in ("backoff", "retry-now"))
