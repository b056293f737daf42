"""The store's client and lock for threads."""

import time
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest

from replog import kv
from replog.blocking import KeyValueClient, KeyValueLock, ReplogClient
from replog.errors import ClientClosed, CommandFailed, LeaseLost, QueryFailed
from tests.unit.events.support import embedded_node

pytestmark = pytest.mark.slow


@pytest.fixture
def store(tmp_path):
    with (
        embedded_node(tmp_path, kv.KeyValueStore) as node,
        KeyValueClient(ReplogClient([node.bound_address], tls="")) as store,
    ):
        yield store


def wait_until(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def test_transactions_and_leases(store):
    lease = store.grant(60)
    is_unchanged = kv.Compare(b"a", kv.Relation.EQUAL, kv.Field.REVISION, store.put(b"a", b"1"))
    assert store.transaction([is_unchanged], [kv.Put(b"a", b"2", lease)]).result.succeeded
    assert not store.transaction([is_unchanged], [kv.Delete(b"a")]).result.succeeded
    assert (store.get_value(b"a"), store.renew(lease)) == (b"2", True)
    store.revoke(lease)
    assert store.get(b"a") is None
    with pytest.raises(CommandFailed, match="LeaseUnknown"):
        store.revoke(lease)


def test_a_scan_reads_all_pages_at_one_revision(store, monkeypatch):
    monkeypatch.setattr("replog.kv.client.PAGE_ITEMS_MAX", 2)
    keys = [b"k%d" % number for number in range(5)]
    store.put_many([(key, b"") for key in keys])
    items = store.scan(b"k")
    first = next(items)
    store.delete(keys[-1])
    assert [item.key for item in (first, *items)] == keys


def test_a_watch_yields_past_and_new_writes_until_the_client_is_closed(store):
    watch = store.watch(b"k", since=store.put(b"k", b"1"))
    assert next(watch).value == b"1"
    with ThreadPoolExecutor(1) as thread:
        later = thread.submit(list, islice(watch, 2))
        store.put(b"k", b"2")
        store.delete(b"k")
        assert [item.version for item in later.result(20)] == [2, 0]
        waiting = thread.submit(next, watch)
        wait_until(lambda: store.client._inner._replog_long_polls._count)
        store.close()
        assert isinstance(waiting.exception(20), ClientClosed)


def test_a_watch_of_a_compacted_revision_fails(store):
    first, _, last = store.put_many([(b"k", b"")] * 3)
    store.compact(last)
    with pytest.raises(QueryFailed, match="RevisionCompacted"):
        next(store.watch(b"k", since=first))


def test_threads_that_share_a_lock_exclude_each_other(store):
    lock, tokens = KeyValueLock(store, b"lock"), []

    def increment(_):
        with lock:
            tokens.append(lock.token)
            store.put(b"count", b"%d" % (int(store.get_value(b"count") or 0) + 1))

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(increment, range(12)))
    assert store.get_value(b"count") == b"12"
    assert tokens == sorted(set(tokens))
    assert (list(store.scan(b"lock")), lock.is_lost) == ([], False)


def test_a_holder_whose_lease_is_revoked_is_told_and_keeps_its_own_token(store):
    lock = KeyValueLock(store, b"lock")
    token = lock.__enter__().token
    store.revoke(store.get(lock.key).lease)
    wait_until(lambda: lock.is_lost)
    with ThreadPoolExecutor(1) as successor:
        assert successor.submit(lambda: lock.__enter__().token).result(20) > token
        assert (lock.token, lock.is_lost) == (token, True)
        with pytest.raises(LeaseLost):
            lock.__exit__(None, None, None)
        successor.submit(lock.__exit__, None, None, None).result(20)


def test_closing_the_client_loses_the_lock(store):
    with pytest.raises(LeaseLost), KeyValueLock(store, b"lock"):
        store.close()


@pytest.mark.long
def test_a_lock_is_renewed_while_its_thread_is_busy(store):
    with KeyValueLock(store, b"lock", ttl=3) as lock:
        time.sleep(4)
        assert store.get(lock.key) is not None


def test_mixing_asyncio_and_threads_names_the_class_to_use(store):
    with pytest.raises(TypeError, match=r"threads use replog\.blocking\.KeyValueClient"):
        kv.KeyValueClient(store.client)
    with pytest.raises(TypeError, match=r"asyncio uses replog\.kv\.KeyValueClient"):
        KeyValueClient(store.client._inner)
    with pytest.raises(TypeError, match=r"asyncio uses replog\.kv\.KeyValueLock"):
        KeyValueLock(store._inner, b"lock")
