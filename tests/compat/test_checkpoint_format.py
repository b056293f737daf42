"""The checkpoint record that a `DiskStateMachine` stores, as of data format 4."""

import zlib
from io import BytesIO

import pytest

from replog.errors import FormatUnknown, StateCorrupt
from replog.replica.application.checkpoint_record import decode_record
from replog.replica.sessions.table import Sessions

RECORD = bytes.fromhex(
    "5250434b010004007800000000000000030000000000000052534553010000008813000000000000000000000000000000000000"
    "00000000000000000000000001000000000000000000000000000000000000000000000000000000780000000000000000000000"
    "0000000000000000000000008f74739e"
)


def test_the_record_opens():
    stored, sessions = decode_record(RECORD, "state"), Sessions()
    sessions.restore(BytesIO(stored.sessions), stored.last_index)

    assert (stored.last_index, stored.term, stored.cluster_version, sessions.time) == (120, 3, 4, 5000)


def test_a_newer_record_is_refused_and_not_taken_for_corruption():
    newer = RECORD[:4] + b"\2" + RECORD[5:-4]

    with pytest.raises(FormatUnknown):
        decode_record(newer + zlib.crc32(newer).to_bytes(4, "little"), "state")
    with pytest.raises(StateCorrupt):
        decode_record(newer + RECORD[-4:], "state")
