"""The wire encoding of pulses (`replog.node.driver.pulses`).

A pulse travels against the direction of its connection: the node that accepted the connection
writes it. That direction carries no messages, so a pulse never waits behind one.
"""

from __future__ import annotations

from typing import Final

from google.protobuf.message import DecodeError
from msgspec.structs import asdict, replace

from replog.errors import MalformedMessage
from replog.raft.messages import AppendEntriesReply, Heartbeat
from replog.replica.messages import Message, Pulse
from replog.rpc import raft_pb2 as pb
from replog.types import NodeId

HOLD_MS_MAX: Final = 10_000
_ACTIVITY_BYTES_MAX: Final = 1_000


def encode_pulse(pulse: Pulse) -> bytes:
    activity = pulse.activity.encode(errors="replace")[:_ACTIVITY_BYTES_MAX].decode(errors="ignore")
    return pb.Notice(pulse=pb.Pulse(**asdict(replace(pulse, activity=activity)))).SerializeToString()


def decode_pulse(data: bytes) -> Pulse | None:
    """Returns None for any other notice. Raises `MalformedMessage`."""
    try:
        notice = pb.Notice.FromString(data)
    except DecodeError:
        raise MalformedMessage(f"notice of {len(data)} bytes does not parse as protobuf") from None
    if not notice.HasField("pulse"):
        return None
    body = notice.pulse
    return Pulse(
        term=body.term,
        leader=body.leader,
        is_busy=body.is_busy,
        is_receiving=body.is_receiving,
        hold_ms=min(body.hold_ms, HOLD_MS_MAX),
        activity=body.activity[:_ACTIVITY_BYTES_MAX],
        committed_index=body.committed_index,
    )


def as_message(pulse: Pulse, source: NodeId, target: NodeId) -> Message | None:
    """The message with the effect of `pulse`, if any, for a peer without an inbound connection."""
    if pulse.leader == source:
        return Heartbeat(source=source, target=target, term=pulse.term, committed_index=0)
    if pulse.leader == target:
        return AppendEntriesReply(source=source, target=target, term=pulse.term, rejected_prev_index=0)
    return None
