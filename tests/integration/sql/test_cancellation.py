"""A caller that is cancelled at any point of a transaction fails no other caller."""

import asyncio
import threading
from contextlib import suppress
from itertools import count

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from replog.sqlite import async_driver, protocol
from replog.sqlite.service.lock import WriteLock
from replog.sqlite.service.writers import Writers
from tests.integration.sql.conftest import column, states, wait_until

INSERT = "INSERT INTO t (v) VALUES (NULL)"


@pytest.fixture
def lock(node):
    return node.state_machine._dispatcher.writers.lock


@pytest.mark.parametrize("begins_again", [False, True])
@pytest.mark.parametrize("is_transaction", [False, True])
def test_the_next_writer_waits_for_a_write_whose_caller_has_gone(is_transaction, begins_again):
    lock = WriteLock()
    lock.acquire(b"gone", is_exclusive=is_transaction)
    lock.on_proposed(b"gone", is_write=True)
    lock.acquire(b"next", is_exclusive=True)
    lock.give_up(b"gone")
    assert not lock.is_held_by(b"next")
    if begins_again:
        assert not lock.acquire(b"gone", is_exclusive=True)

    lock.on_applied(b"gone", ends_transaction=True)
    assert lock.is_held_by(b"next")
    lock.give_up(b"next")
    assert lock.is_held_by(b"gone") == begins_again


def test_an_unlock_during_a_commit_does_not_admit_the_next_writer(node, lock, auto, connect, monkeypatch):
    first, second = connect(isolation_level="READ COMMITTED"), connect(isolation_level="READ COMMITTED")
    first.execute(INSERT)
    screen, granted = Writers.screen, []

    def screen_and_unlock(writers, payloads):
        screened = screen(writers, payloads)
        if not granted and any(map(protocol.is_write, screened)):
            writers.unlock(first._channel._name, protocol.Unlock(first._channel.serial()))
            granted.append(lock.is_held_by(second._channel._name))
        return screened

    monkeypatch.setattr(Writers, "screen", screen_and_unlock)
    waiting = threading.Thread(target=second.execute, args=[INSERT])
    waiting.start()
    wait_until(lambda: "waiting" in states(node))
    first.commit()
    waiting.join()
    second.execute(INSERT)
    second.commit()
    assert (granted, column(auto, "SELECT id FROM t")) == ([False], [1, 2, 3])


@pytest.mark.long
@pytest.mark.parametrize("turns", [0, 3, 30])
@pytest.mark.parametrize("ending", ["commit", "rollback", "autocommit"])
async def test_a_cancellation_at_each_request_fails_no_bystander(ending, turns, node, auto, monkeypatch):
    engine = create_async_engine(f"sqlite+replog://{node.bound_address}?timeout=200&emulate=sqlite3")
    send, cancellations, requests_left, victim = async_driver._AwaitingChannel._send, [], 0, None

    async def cancel(task):
        for _ in range(turns):
            await asyncio.sleep(0)
        task.cancel()

    def send_and_cancel(*arguments):
        nonlocal requests_left
        if asyncio.current_task() is victim and not (requests_left := requests_left - 1):
            cancellations.append(asyncio.create_task(cancel(victim)))
        return send(*arguments)

    async def write(ending):
        async with engine.connect() as db:
            if ending == "autocommit":
                await db.execution_options(isolation_level="AUTOCOMMIT")
            await db.execute(sa.text(INSERT))
            async with db.begin_nested() if ending != "autocommit" else asyncio.timeout(None):
                await db.execute(sa.text("INSERT INTO other VALUES (:v)"), [{"v": ending}] * 2)
            await db.execute(sa.text("SELECT count(*) FROM t"))
            await (db.rollback() if ending == "rollback" else db.commit())

    monkeypatch.setattr(async_driver._AwaitingChannel, "_send", send_and_cancel)
    for number in count(1):
        requests_left, victim = number, asyncio.create_task(write(ending))
        await asyncio.gather(write("bystander"), write("bystander"))
        with suppress(asyncio.CancelledError):
            await victim
        if requests_left > 0:
            break
    await asyncio.gather(*cancellations)
    await engine.dispose()
    assert column(auto, "SELECT count(*) FROM other WHERE v = 'bystander'") == [4 * number]
