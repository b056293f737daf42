"""A transaction has the write lock for exactly as long as it is open and its client lives."""

import asyncio
import gc
import os
import sqlite3
import threading
import time

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from replog.sqlite import protocol
from replog.sqlite.dbapi.channel import statement_of
from replog.sqlite.service import handover, jobs, lock
from tests.integration.sql.conftest import column

INSERT = "INSERT INTO t (v) VALUES (1)"


@pytest.fixture
def service(node, monkeypatch):
    monkeypatch.setattr(jobs, "_HOLD_SECONDS", 0.01)
    monkeypatch.setattr("replog.sqlite.dbapi.renewal._INTERVAL_SECONDS", 0.01)
    return node._inner.state_machine


def until(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def test_a_request_for_the_lock_that_its_unlock_has_overtaken_takes_nothing(node, auto):
    channel, step = auto._channel, protocol.SQLStep(protocol.StepKind.WRITE, statement_of(INSERT, [[]]))
    channel._propose(protocol.Hello())
    late = protocol.Speculate(channel.serial(), [step], None)
    channel.unlock()
    channel.query(late)
    assert not node._inner.state_machine._dispatcher.writers.lock.is_contended


def test_a_late_unlock_leaves_the_lock_of_the_next_transaction(node, auto):
    late = protocol.Unlock(auto._channel.serial())
    auto.execute("BEGIN IMMEDIATE")
    auto._channel.query(late)
    assert node._inner.state_machine._dispatcher.writers.lock.is_contended


@pytest.mark.parametrize("turns", [1, 3, 10, 30, 100])
async def test_a_task_that_is_cancelled_at_every_await_frees_the_lock(turns, node, auto):
    engine = create_async_engine(f"sqlite+replog://{node.bound_address}?timeout=200")
    async with engine.connect() as connection:
        task = asyncio.create_task(connection.execute(sa.text(INSERT)))
        for _ in range(turns):
            await asyncio.sleep(0)
        while task.cancel():
            await asyncio.sleep(0)
    await engine.dispose()
    auto.execute(INSERT)
    assert column(auto) == [1]


def test_an_idle_transaction_renews_its_lock_and_waiters_learn_who_has_it(service, auto, connect):
    db = connect(isolation_level="READ COMMITTED")
    db.execute(INSERT)
    claim, idle_since = service._dispatcher.writers.lock._queue[db._channel._name], time.monotonic()
    until(lambda: claim.seen_at > idle_since and "process" in claim.origin.client)
    auto._channel._propose(protocol.Hello())
    auto._channel.deadline = lambda: 0
    with pytest.raises(sqlite3.OperationalError, match=f"^database is locked: process {os.getpid()} on "):
        auto.execute("BEGIN IMMEDIATE")
    db.commit()
    assert (column(auto), service._dispatcher.writers.lock.is_contended) == ([1], False)


def test_a_transaction_that_is_garbage_collected_frees_the_lock(service, auto, connect):
    db = connect()
    db.execute(INSERT)
    db._transaction = None
    gc.collect()
    until(lambda: not service._dispatcher.writers.lock.is_contended)
    assert column(auto) == []


def test_the_lock_of_a_dead_client_expires(service, auto, connect, monkeypatch):
    db = connect()
    db.execute(INSERT)
    db._channel.renewal.stop()
    monkeypatch.setattr(lock, "IDLE_SECONDS_MAX", 0.05)
    auto.execute("INSERT INTO t (v) VALUES (2)")
    assert column(auto) == [2]


@pytest.mark.long
@pytest.mark.parametrize("level", [None, "READ COMMITTED"])
def test_the_wait_of_a_new_leader_does_not_count_towards_the_timeout(level, auto, connect, monkeypatch):
    db, is_over = connect(isolation_level=level, timeout=2), threading.Event()
    monkeypatch.setattr(handover.Handover, "is_waiting", property(lambda _: not is_over.is_set()))
    monkeypatch.setattr(handover, "_ANNOUNCED_SECONDS", 1)
    monkeypatch.setattr(handover.Handover, "may_propose", lambda *_: is_over.is_set())
    threading.Timer(3, is_over.set).start()
    with db:
        db.execute(INSERT)
    assert column(auto) == [1]
