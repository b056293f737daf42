"""What the transactions of objects store and send in format 17."""

import json
from io import BytesIO

from msgspec.msgpack import decode

from replog.objects.binding import method_of
from replog.objects.recipes.lease import locks_stub
from replog.objects.watch_protocol import decode_watch, digest_of
from replog.rpc import client_pb2
from replog.testing import encode_call
from tests.data.compat.generate_transactions import FIXTURE, new_machine, outcomes

FROZEN = json.loads(FIXTURE.read_text())
REVOKE = b"\x93\xbbreplog_locks.revoke:e8b85c!\xa1a\xa3ann"


def test_the_same_calls_have_the_frozen_results_and_checksums():
    assert outcomes(new_machine()) == FROZEN["outcomes"]


def test_the_frozen_snapshot_has_its_state_and_its_indirect_changes():
    restored, replayed = new_machine(), new_machine()
    outcomes(replayed)

    restored.restore(BytesIO(bytes.fromhex(FROZEN["snapshot"])))

    assert [vars(each) for each in restored.own_objects] == [vars(each) for each in replayed.own_objects]
    assert list(restored._replog_indirect_changes(10, 20)) == [
        (11, "Queue", ""),
        (12, "Queue", ""),
        (20, "Queue", "Shop"),
    ]


def test_a_page_of_changes_has_its_indirect_ones():
    (change,) = client_pb2.Applied.FromString(b"\x20\x14\x3a\x11\x08\x14\x10\x05\x1a\x05Queue\x22\x04Shop").indirect

    assert (change.index, change.time, change.changed, change.timer) == (20, 5, "Queue", "Shop")


def test_a_revoked_hold_has_the_frozen_call_and_keeps_its_waiter_waiting():
    machine, locks = new_machine(), locks_stub()
    calls = [encode_call(locks.enter, "a", owner, 1000) for owner in ("ann", "bob")]
    calls += [
        REVOKE,
        encode_call(locks.renew, "a", "ann", 1000),
        calls[1],
        encode_call(locks.leave, "a", "ann"),
        calls[1],
    ]

    results = machine.apply_batch(10, 1, 0, calls)

    assert method_of(locks.revoke).encode_exact("a", "ann") == REVOKE
    assert list(map(decode, results)) == [1, 0, True, False, 0, False, 2]


def test_a_keyed_command_and_a_watch_have_their_frozen_requests():
    propose = client_pb2.Propose.FromString(b"\x6a\x01k\x71\x07" + bytes(7))
    watch = decode_watch(b"\xc1" + b"s" * 16 + b"d" * 16 + b"query")

    assert (propose.key, propose.fingerprint) == (b"k", 7)
    assert watch == (b"query", b"s" * 16, b"d" * 16)
    assert digest_of(b"\x01").hex() == "4a9e6f9b8d43f6ad008f8c291929dee2"
