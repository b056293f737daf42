"""Plain puts, alone or in a transaction, skip the plan, and must do exactly what the plan would."""

from contextlib import closing
from random import Random
from unittest.mock import patch

import pytest

from replog.kv import store as store_module
from replog.kv.commands import (
    KEY_BYTES_MAX,
    TO_THE_END,
    Compact,
    Delete,
    Grant,
    Put,
    Revoke,
    Transaction,
    encode_command,
)
from replog.kv.disk import versions as disk_versions
from replog.kv.disk.database import RocksDatabase
from replog.kv.steps import finished
from replog.kv.store import KeyValueStore
from replog.kv.transactions import OperationPlan, Transactions, plain_puts
from replog.kv.versions.removal import LARGE_MIN
from tests.unit.kv.engines import opened
from tests.unit.kv.test_digest import snapshot_body

KEYS = [b"%d" % number for number in range(40)] + [b"l" * 255, b"l" * 256]


@pytest.fixture(params=["memory", "disk"])
def store(request, tmp_path):
    if request.param == "memory":
        yield KeyValueStore()
    else:
        with closing(opened(tmp_path)) as disk:
            yield disk


def random_put(random):
    key = random.choice(KEYS)
    unusual = [Put(key, None), Put(key, b"", None), Put(key, b"", previous=True), Delete(key)]
    invalid = [Put(b"", b""), Put(bytes(KEY_BYTES_MAX + 1), b"")]
    plain = Put(key, random.randbytes(random.choice((0, 3, 300))), random.choice((0, 0, 0, 0, 1, 2)))
    return plain if random.random() < 0.9 else random.choice(unusual + invalid)


def random_commands(random):
    many = Transaction([], [Put(b"%d" % number, b"") for number in range(LARGE_MIN)])
    for number in range(300):
        yield Transaction([], [random_put(random) for _ in range(random.randrange(6))])
        yield random_put(random)
        if random.random() < 0.2:
            lease = random.randint(1, 2)
            yield random.choice([Grant(lease, 60), Grant(lease, 60), Revoke(lease), Delete(b"1", b"3")])
        if number == 250:
            yield from (many, Delete(b"0", TO_THE_END))  # its removal is pending afterwards


def outcome(store, payloads):
    results, leased = [], []
    for index, payload in enumerate(payloads, 1):
        results += [each if type(each) is bytes else each.message for each in store.apply_batch(index, 1, 0, [payload])]
        if index < 400:  # the engines differ here while a removal is pending
            leased.append({number: {*lease.keys} for number, lease in store.leases.by_id.items()})
    return results, leased, store.state_digest(), store.history.written_bytes, len(store), snapshot_body(store)


@pytest.mark.parametrize("seed", range(3))
def test_results_and_state_equal_those_of_the_plan(store, seed):
    commands = [*random_commands(Random(seed))]
    payloads = [*map(encode_command, commands)]
    assert sum(bool(plain_puts(each)) for each in commands if type(each) is Transaction) > 100

    with (
        patch.object(store_module, "plain_puts", lambda _: ()),
        patch.object(Transactions, "put_without_plan", lambda self, put, newest: finished(self.run(put, newest))[0]),
    ):
        planned = outcome(KeyValueStore(), payloads)

    assert outcome(store, payloads) == planned


def test_puts_with_a_lease_need_no_plan(store):
    commands = [Grant(1, 60), Put(b"a", b"", 1), Transaction([], [Put(b"b", b"", 1), Put(b"a", b"")])]

    with patch.object(OperationPlan, "add", side_effect=AssertionError):
        store.apply_batch(1, 1, 0, [*map(encode_command, commands)])

    assert (store.revision, store.leases.by_id[1].keys) == (3, {b"b"})


def test_the_disk_engine_pauses_between_slow_reads_and_then_writes_without_reading(tmp_path):
    payloads, reads = [encode_command(Transaction([], [Put(key, b"") for key in KEYS]))], []
    with (
        closing(opened(tmp_path)) as store,
        patch.object(disk_versions, "_STEP_SECONDS", -1),
        patch.object(RocksDatabase, "get", return_value=None) as get,
    ):
        while store.revision == 1:
            assert len(store) == 0
            get.reset_mock()
            store._apply_some(1, 1, 0, payloads, lambda: True)
            reads.append(get.call_count)

        assert reads == [2] * len(KEYS)  # the tables of live and of deleted keys
        assert len(store) == len(KEYS)


def test_the_disk_engine_frees_history_only_after_a_replay(tmp_path):
    with closing(opened(tmp_path)) as store:
        store._replog_begin_replay()
        store.apply_batch(1, 1, 0, [*map(encode_command, [Put(b"a", b"")] * 3 + [Compact(4)])])
        store.versions.hurry()
        store.versions.clean(100)
        assert store.versions.stored == 3

        list(store._replog_end_replay())
        while store.versions.hurry():
            store.versions.clean(100)

        assert store.versions.stored == 1
