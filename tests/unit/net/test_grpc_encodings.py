"""Messages that say they are compressed."""

from __future__ import annotations

import pytest
from hpack import Decoder

from tests.unit.net.http2.frames_of_http2 import (
    DATA,
    END_STREAM,
    HEADERS,
    PREFACE,
    call,
    frame,
    message,
    request,
    settings,
)
from tests.unit.net.wire import RawClient, Site

pytestmark = pytest.mark.usefixtures("own_clock")


@pytest.mark.parametrize(
    ("encoding", "status"), [("zstd", b"12"), ("identity", b"13"), ("", b"13")], ids=["unknown", "identity", "none"]
)
async def test_what_cannot_be_unpacked_is_refused_with_what_can(encoding: str, status: bytes) -> None:
    more = (("grpc-encoding", encoding),) if encoding else ()
    client = RawClient(Site(), PREFACE + settings() + request(1, call("Echo"), *more, end=False))
    client.send(frame(DATA, END_STREAM, 1, message(b"x" * 9, is_compressed=True)))
    await client.settle()

    (answer,) = [found for found in client.frames() if found.type == HEADERS]
    fields = dict(Decoder().decode(answer.data, raw=True))
    assert fields[b"grpc-status"] == status
    assert fields[b"grpc-accept-encoding"] == b"identity,deflate,gzip"
