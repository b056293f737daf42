"""A transaction of plain puts skips the plan, and must do exactly what the plan would."""

from random import Random
from unittest.mock import patch

import pytest

from replog.kv import store as store_module
from replog.kv.commands import KEY_BYTES_MAX, TO_THE_END, Delete, Grant, Put, Revoke, Transaction, encode_command
from replog.kv.store import KeyValueStore
from replog.kv.transactions import plain_puts
from replog.kv.versions.removal import LARGE_MIN
from tests.unit.kv.test_digest import snapshot_body

KEYS = [b"%d" % number for number in range(40)] + [b"long" * 100]


def random_put(random):
    key = random.choice(KEYS)
    unusual = [Put(key, b"", 1), Put(key, None), Put(key, b"", None), Put(key, b"", previous=True), Delete(key)]
    invalid = [Put(b"", b""), Put(bytes(KEY_BYTES_MAX + 1), b"")]
    return (
        Put(key, random.randbytes(random.randrange(4))) if random.random() < 0.9 else random.choice(unusual + invalid)
    )


def random_commands(random):
    many = Transaction([], [Put(b"%d" % number, b"") for number in range(LARGE_MIN)])
    for _ in range(300):
        yield Transaction([], [random_put(random) for _ in range(random.randrange(6))])
        if random.random() < 0.2:
            yield random.choice([Grant(1, 60), Put(random.choice(KEYS), b"", 1), Revoke(1), Delete(b"1", b"3")])
        if random.random() < 0.01:
            yield from (many, Delete(b"0", TO_THE_END))  # its removal is pending afterwards


def outcome(payloads):
    store = KeyValueStore()
    results = [each if type(each) is bytes else each.message for each in store.apply_batch(1, 1, 0, payloads)]
    leased = {number: lease.keys for number, lease in store.leases.by_id.items()}
    return results, leased, store.state_digest(), store.history.written_bytes, snapshot_body(store)


@pytest.mark.parametrize("seed", range(5))
def test_results_and_state_equal_those_of_the_plan(seed):
    commands = [*random_commands(Random(seed))]
    payloads = [*map(encode_command, commands)]
    assert sum(bool(plain_puts(each)) for each in commands if type(each) is Transaction) > 100

    with patch.object(store_module, "plain_puts", lambda _: {}):
        planned = outcome(payloads)

    assert outcome(payloads) == planned
