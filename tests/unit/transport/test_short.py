"""The short form of a message means what its envelope means, and is held to the same rules."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replog.config import ClusterConfig
from replog.errors import MalformedMessage
from replog.raft.messages import AppendEntries, AppendEntriesReply, EntryRange, Heartbeat, HeartbeatReply
from replog.replica.messages import Message
from replog.storage.entry_frames import EntryFrameCodec
from replog.transport.limits import WireLimits
from replog.transport.messages import PIECE_BYTES_MIN, SHORT_KINDS, Gateway, encode_envelope, encode_many, encode_one
from replog.types import EntryKind

CODEC = EntryFrameCodec("uint32", "crc32")
REACHED = 1_000
NUMBER = st.integers(0, 9) | st.sampled_from([REACHED, REACHED + 1, 2**63 - 1, 2**63, 2**64 - 1])
HEAD = {"source": st.just("n1"), "target": st.just("n2"), "term": NUMBER}
MESSAGES = st.one_of(
    st.builds(AppendEntries, **HEAD, prev_index=NUMBER, prev_term=NUMBER, committed_index=NUMBER),
    st.builds(AppendEntriesReply, **HEAD, match_index=NUMBER, last_index=NUMBER, wants_commit=st.booleans()),
    st.builds(AppendEntriesReply, **HEAD, rejected_prev_index=NUMBER, hint_index=NUMBER),
    st.builds(
        Heartbeat,
        **HEAD,
        committed_index=NUMBER,
        round=NUMBER,
        confirmed_round=NUMBER,
        newest_index=NUMBER,
        echo=NUMBER,
    ),
    st.builds(HeartbeatReply, **HEAD, round=NUMBER, clock=NUMBER),
)
HEARTBEAT = Heartbeat(source="n1", target="n2", term=3, committed_index=4, round=1)


def decoded(pieces: Sequence[bytes]) -> list[Message]:
    gateway = Gateway("n1", "n2", WireLimits.of(ClusterConfig()), CODEC.decode, lambda: (REACHED, REACHED))
    return gateway.decode(b"".join(pieces))


def outcome(pieces: Sequence[bytes]) -> list[Message] | str:
    try:
        return decoded(pieces)
    except MalformedMessage as error:
        return str(error)


def an_append(payload: bytes) -> AppendEntries:
    frames = CODEC.encode(5, 3, EntryKind.COMMAND, [payload])
    entries = EntryRange(first_index=5, last_index=5, terms=frames.terms, size_bytes=frames.size_bytes)
    return AppendEntries(
        source="n1", target="n2", term=3, prev_index=4, prev_term=3, committed_index=4, entries=entries, frames=frames
    )


@pytest.mark.long
@settings(max_examples=400)
@given(MESSAGES)
def test_both_forms_give_the_same_message_or_the_same_error(message: Message) -> None:
    found = outcome(encode_one(message))

    assert found == outcome([encode_envelope([message])])
    assert isinstance(found, str) or found == [message]


@given(st.sampled_from(SHORT_KINDS), st.binary(max_size=120))
def test_rubbish_is_a_message_or_malformed(kind: int, rest: bytes) -> None:
    with suppress(MalformedMessage):
        assert len(decoded([bytes((kind,)), rest])) == 1


@pytest.mark.parametrize("message", [HEARTBEAT, an_append(b"one")], ids=["heartbeat", "append"])
def test_a_byte_more_or_less_is_refused(message: Message) -> None:
    (data,) = encode_one(message)

    for wrong in (data[:-1], data + b"\0"):
        with pytest.raises(MalformedMessage):
            decoded([wrong])


def test_messages_keep_their_order_and_large_entries_are_not_copied() -> None:
    large = an_append(bytes(PIECE_BYTES_MIN))
    messages: list[Message] = [an_append(b"small"), HEARTBEAT, large, large, HEARTBEAT]

    frames = list(encode_many(messages))

    assert encode_envelope([message for pieces in frames for message in decoded(pieces)]) == encode_envelope(messages)
    assert [pieces[-1] is large.frames.buffer for pieces in frames] == [False, True, True, False]
