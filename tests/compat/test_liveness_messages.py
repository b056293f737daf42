"""The frozen encodings of pulses and compressed chunks (version 14), and clock reports (15)."""

import zlib

import pytest
from msgspec.structs import replace

from replog.config import ClusterConfig
from replog.errors import MalformedMessage
from replog.replica.messages import Pulse, SnapshotChunk
from replog.rpc import client_pb2
from replog.storage.entry_frames import EntryFrameCodec
from replog.transport.limits import WireLimits
from replog.transport.messages import Gateway, encode_envelope
from replog.transport.pulses import HOLD_MS_MAX, decode_pulse, encode_pulse
from replog.types import Member, Membership, SnapshotMeta

MEMBERSHIP = Membership(voters=("a",), members={"a": Member(address="a:1")})
META = SnapshotMeta(index=5, term=3, membership=MEMBERSHIP, size_bytes=100)
CHUNK = SnapshotChunk(
    source="a", target="b", term=3, meta=META, offset=0, data=b"x" * 100, checksum=1, body_checksum=1, done=True
)
PACKED = bytes.fromhex("7801aba8a03d0000401b2ee1")


def decode(data):
    limits = WireLimits(frames_bytes_max=100, chunk_bytes_max=100)
    return Gateway("a", "b", limits, EntryFrameCodec.of(ClusterConfig()).decode).decode(data)


def test_the_bytes_of_a_pulse_do_not_change():
    pulse = Pulse(term=3, leader="a", is_busy=True, is_receiving=True, hold_ms=7, activity="q", committed_index=9)
    frozen = bytes.fromhex("1a10 0803 120161 1801 2001 2807 320171 3809")

    assert encode_pulse(pulse) == frozen
    assert decode_pulse(frozen) == pulse


def test_a_pulse_is_bounded():
    pulse = decode_pulse(encode_pulse(Pulse(term=1, leader="a", hold_ms=10**9, activity="\udc80" + "é" * 10**5)))

    assert (pulse.hold_ms, pulse.activity) == (HOLD_MS_MAX, "?" + "é" * 499)
    with pytest.raises(MalformedMessage):
        decode_pulse(b"\xff")


def test_a_compressed_chunk_is_delivered_plain():
    data = encode_envelope([replace(CHUNK, compressed=PACKED)])

    assert data.endswith(bytes([0x4A, len(PACKED)]) + PACKED)
    assert CHUNK.data not in data
    assert decode(data) == [CHUNK]


@pytest.mark.parametrize("packed", [b"noise", PACKED[:-1], PACKED + b"more", zlib.compress(bytes(101))])
def test_a_bad_stream_is_malformed(packed):
    with pytest.raises(MalformedMessage, match="compressed"):
        decode(encode_envelope([replace(CHUNK, compressed=packed)]))


def test_the_bytes_of_clock_reports_do_not_change():
    stall = client_pb2.ClockStall(since_ms=5, slack_ms=6, voters=["a"], voters_outgoing=["b"])
    report = client_pb2.ClockReport(probe=1, node="a", history="h", now_ms=9, term=3, stall=stall)

    assert client_pb2.ClockProbe(number=1).SerializeToString() == bytes.fromhex("0801")
    assert report.SerializeToString() == bytes.fromhex("0801 120161 1a0168 2009 2803 320a 0805 1006 1a0161 220162")
