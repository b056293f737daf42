"""What the transactions of objects store and send in format 17."""

import json
from io import BytesIO

from replog.rpc import client_pb2
from tests.data.compat.generate_transactions import FIXTURE, new_machine, outcomes

FROZEN = json.loads(FIXTURE.read_text())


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
