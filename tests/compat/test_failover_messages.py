"""The frozen encodings of the peer messages by which nodes hand over leadership and votes."""

from __future__ import annotations

import pytest

from replog.config import ClusterConfig
from replog.raft.messages import Heartbeat
from replog.replica.messages import LeaderPriority, LeadershipRequest, MemberIntent, StandbyAccepted
from replog.storage.entry_frames import EntryFrameCodec
from replog.transport.limits import WireLimits
from replog.transport.messages import Gateway, encode_envelope, encode_one

HEAD = {"source": "a", "target": "b", "term": 3}
LEASE = Heartbeat(**HEAD, committed_index=4, round=2)
WAIVER = Heartbeat(**HEAD, committed_index=4, round=2, waives_lease=True)
FIELDS = "0300000000000000 0400000000000000 0200000000000000" + "00" * 24


def compact(message):
    return b"".join(encode_one(message))


def envelope(message):
    return encode_envelope([message])


@pytest.mark.parametrize(
    ("message", "encode", "frozen"),
    [
        pytest.param(LEASE, compact, "03" + FIELDS, id="compact heartbeat, as in earlier releases"),
        pytest.param(LEASE, envelope, "1208 0803 2204 0804 1002", id="heartbeat, as in earlier releases"),
        pytest.param(WAIVER, compact, "05" + FIELDS, id="compact waiver"),
        pytest.param(WAIVER, envelope, "120a 0803 2206 0804 1002 3001", id="waiver"),
        pytest.param(LeadershipRequest(**HEAD, priority=7), envelope, "1207 0803 ea0102 0807", id="request"),
        pytest.param(
            MemberIntent(**HEAD, expected_size=5, is_stopping=True), envelope, "1209 0803 920204 0805 1001", id="intent"
        ),
        pytest.param(LeaderPriority(**HEAD, priority=7), envelope, "1207 0803 a20202 0807", id="priority"),
        pytest.param(
            LeaderPriority(**HEAD, priority=0, has_backlog=True), envelope, "1207 0803 a20202 1001", id="backlog"
        ),
        pytest.param(StandbyAccepted(**HEAD), envelope, "1205 0803 9a0200", id="standby"),
    ],
)
def test_the_bytes_do_not_change(message, encode, frozen):
    cluster = ClusterConfig()
    gateway = Gateway("a", "b", WireLimits.of(cluster), EntryFrameCodec.of(cluster).decode)

    assert encode(message) == bytes.fromhex(frozen)
    assert gateway.decode(bytes.fromhex(frozen)) == [message]
