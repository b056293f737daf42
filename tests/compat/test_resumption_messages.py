"""The bytes with which a snapshot transfer is resumed in cluster version 16."""

import pytest
from msgspec.structs import replace

from replog.replica.messages import SnapshotChunkReply, SnapshotRequest
from replog.transport.messages import encode_envelope
from tests.compat.test_liveness_messages import CHUNK, decode

HEAD = {"source": "a", "target": "b", "term": 3}


@pytest.mark.parametrize(
    ("before", "field", "added"),
    [
        (CHUNK, {"log_from": 7}, "5007"),
        (SnapshotChunkReply(**HEAD, snapshot_index=5, snapshot_term=2, next_offset=9), {"is_resuming": True}, "2801"),
        (SnapshotRequest(**HEAD, snapshot_index=5), {"resumes": True}, "1001"),
    ],
)
def test_each_message_gains_one_field_that_is_absent_by_default(before, field, added):
    message = replace(before, **field)
    data = encode_envelope([message])

    assert data.endswith(bytes.fromhex(added))
    assert len(data) == len(encode_envelope([before])) + 2
    assert decode(data) == [message]
