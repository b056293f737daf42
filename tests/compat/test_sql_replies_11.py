"""The bytes of the replies and results that cluster version 11 adds to the SQL service.

Released drivers compare these texts, and all nodes must agree on results. Never change them.
"""

from contextlib import closing
from types import SimpleNamespace

import pytest

from replog.cluster_version import VERSION_11
from replog.sqlite import SQLService, protocol
from replog.sqlite.service import handover, jobs, lock

FIRST, SECOND = bytes(16), bytes([1] * 16)
RENEWAL = b"\x94\x01\x07\x90\x92\xff\xa9process 1"
BEGIN_IMMEDIATE = b"\x94\x01\x07\x90\xc0"
SHARE = b"\x92\x02\x07"
NO_RESULT = b"\x90\x90\xff\xc0\xc4\x00\xa0\xc0"
"""The fields of a reply after its status and its text."""


@pytest.fixture
def service(tmp_path, monkeypatch):
    for module in (lock, handover):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: 100.0))
    monkeypatch.setattr(jobs, "_HOLD_SECONDS", -1)
    with closing(SQLService()) as service:
        service.open(str(tmp_path))
        yield service


def greet(service):
    service.apply_batch(1, 1, 0, [b"\x01" + protocol.public_name(each) + b"\x91\x00" for each in (FIRST, SECOND)])


def reply_to(service, secret, query):
    (reply,) = service._start_queries([b"\x01" + secret + query])
    service._replog_run_background_step()
    return reply.result()


def test_a_renewal_names_its_client():
    assert protocol.QUERIES.decode(RENEWAL) == protocol.renewal(7, "process 1")


def test_a_refusal_of_the_lock_names_its_holder(service):
    service.set_cluster_version(VERSION_11)
    service._dispatcher.writers.handover.role = lambda: (1, True)
    service._replog_run_background_step()
    greet(service)
    (granted,) = service._start_queries([b"\x01" + FIRST + RENEWAL])
    assert granted.result() == b"\x99\x02\xa0" + NO_RESULT
    assert reply_to(service, SECOND, SHARE) == b"\x99\x01\xd9\x29process 1 has held the write lock for 0 s" + NO_RESULT


def test_a_new_leader_says_that_it_awaits_the_handover(service):
    service.set_cluster_version(VERSION_11)
    greet(service)
    service._dispatcher.writers.handover.role = lambda: (2, True)
    assert reply_to(service, SECOND, BEGIN_IMMEDIATE) == b"\x99\x04\xa8handover" + NO_RESULT


@pytest.mark.parametrize(
    ("sql", "kind", "message"),
    [
        (
            "DELETE FROM tree WHERE id = 1",
            "SQLFailed",
            (
                "RefusedSQL 1 SQLITE_ERROR refused a change of tree that a foreign key's action may cause:"
                " set foreign_keys = ON first"
            ),
        ),
        (
            "INSERT INTO sqlite_sequence VALUES ('tree', 9223372036854775807)",
            "RefusedSQL",
            "refused a rowid above 9223370937343148032: SQLite would run out of them; use another column",
        ),
    ],
)
def test_the_refusals_of_commands_keep_their_texts(sql, kind, message, service):
    def apply(index, sql):
        write = protocol.RunStatements([protocol.Statement(sql, [[]], 0, b"", keys_off=True)])
        return service.apply_batch(index, 1, 0, [protocol.pack(FIRST, write)])[0]

    service.set_cluster_version(VERSION_11)
    apply(1, "CREATE TABLE tree (id INTEGER PRIMARY KEY AUTOINCREMENT, up REFERENCES tree ON DELETE CASCADE)")
    result = apply(2, sql)
    assert (result.kind, result.message) == (kind, message)
