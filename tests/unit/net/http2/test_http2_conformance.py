"""Frames that a client may or may not send, and what must come back (RFC 9113 and RFC 7541).

Each case is sent three times: all at once, frame by frame, and byte by byte.
"""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from replog.net.http2.wire import ErrorCode
from tests.unit.net.http2.frames_of_http2 import (
    DATA,
    GOAWAY,
    HEADERS,
    PING,
    PREFACE,
    RST,
    frame,
    settings,
)
from tests.unit.net.http2.http2_cases import CASES
from tests.unit.net.http2.http2_expected import (
    LATER,
    PONG,
    Answers,
    Ends,
    Pongs,
    Resets,
)
from tests.unit.net.wire import RawClient, Site

pytestmark = pytest.mark.usefixtures("own_clock")


def pieces(frames: Sequence[bytes], how: str) -> list[bytes]:
    start = PREFACE if frames and frames[0] == b"-" else PREFACE + settings()
    frames = [start, *(part for part in frames if part != b"-"), frame(PING, 0, 0, PONG)]
    if how == "at once":
        whole: list[bytes] = [b""]
        for part in frames:
            if part == LATER:
                whole += [LATER, b""]
            else:
                whole[-1] += part
        return whole
    if how == "byte by byte":
        return [
            piece
            for part in frames
            for piece in ([part[at : at + 1] for at in range(min(len(part), 2_000))] + [part[2_000:]])
        ]
    return frames


@pytest.mark.parametrize("how", ["at once", "frame by frame", "byte by byte"])
@pytest.mark.parametrize("name", CASES)
async def test_a_client_gets_what_the_standard_says(name: str, how: str, caplog: pytest.LogCaptureFixture) -> None:
    frames, expected = CASES[name]
    client = RawClient(Site())

    for piece in pieces(frames, how):
        if piece:
            client.send(piece)
        elif how != "byte by byte" or piece == LATER:
            await client.settle()
    await client.settle()
    got = client.frames()

    assert not caplog.records
    goodbyes = [found for found in got if found.type == GOAWAY]
    match expected:
        case Ends(codes):
            assert client.wire.is_over
            assert goodbyes, got
            assert ErrorCode(goodbyes[-1].error_code) in codes
            if name.startswith("5.4.1"):
                assert goodbyes[-1].last_stream_id == 7
        case Resets(stream, codes):
            resets = [found.error_code for found in got if found.type == RST and found.stream_id == stream]
            assert {*resets, *(found.error_code for found in goodbyes)} & {*codes}, got
        case Answers(stream, size):
            body = [found for found in got if found.type == DATA and found.stream_id == stream]
            assert any(found.type == HEADERS and found.stream_id == stream for found in got), got
            assert sum(len(found.data) for found in body) == size
        case Pongs():
            assert not goodbyes
            assert any(found.type == PING and found.opaque_data == PONG for found in got), got
