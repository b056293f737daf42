"""The digest of the key-value store: equal after equal commands, different after different ones."""

import io
import json
import subprocess
import sys

import pytest

from replog.errors import SnapshotCorrupt
from replog.kv.commands import Delete, Grant, Put, encode_command, encode_put
from replog.kv.store import KeyValueStore
from tests import ROOT
from tests.support.bad_memory import flip_bit

PUTS = [encode_put(b"a", b"1" * 32), encode_put(b"b", b"2" * 32)]


def snapshot_body(store: KeyValueStore) -> bytes:
    sink = io.BytesIO()
    store.snapshot().write(sink)
    return sink.getvalue()


def applied(*payloads: bytes) -> KeyValueStore:
    store = KeyValueStore()
    store.apply_batch(1, 1, 0, payloads)
    return store


def test_each_difference_changes_the_digest() -> None:
    different = [
        applied(*PUTS),
        applied(*reversed(PUTS)),
        applied(encode_put(b"a", b"2" * 32), encode_put(b"b", b"1" * 32)),
        applied(*PUTS, encode_command(Delete(b"a"))),
        applied(*PUTS, encode_command(Delete(b"b"))),
        applied(*PUTS, encode_command(Grant(1, 5))),
        applied(*PUTS, encode_command(Grant(1, 6))),
        applied(encode_command(Put(b"a", b"")), *PUTS),
    ]

    assert len({store.state_digest() for store in different}) == len(different)


@pytest.mark.long
def test_two_processes_with_different_hash_seeds_have_the_same_digest() -> None:
    program = (
        "from replog.kv.store import KeyValueStore; from replog.kv.commands import encode_put; import json;"
        "s = KeyValueStore(); s.apply_batch(1, 1, 0, [encode_put(b'%d' % (n % 70), b'v%d' % n) for n in range(100)]);"
        "print(json.dumps(s.state_digest().hex()))"
    )

    digests = {
        json.loads(
            subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env={"PYTHONHASHSEED": seed, "PATH": ""})
        )
        for seed in ("1", "2")
    }

    assert len(digests) == 1


def test_a_value_that_changed_in_memory_is_found_by_the_next_snapshot_which_is_given_up() -> None:
    good, store = applied(*PUTS), applied(*(bytes(bytearray(put)) for put in PUTS))
    flip_bit(store.versions.newest[b"b"].put, -1)
    assert store.state_digest() == good.state_digest(), "nothing has looked at it yet"

    with pytest.raises(SnapshotCorrupt, match=r"the item of key b'b' at revision 3 has changed in memory"):
        snapshot_body(store)
    assert store.state_digest() != good.state_digest()

    store.restore(io.BytesIO(snapshot_body(good)))
    assert store.state_digest() == good.state_digest()
    assert snapshot_body(store)
