"""What a client sends, and what must come back, by the sections of RFC 9113 and RFC 7541."""

from __future__ import annotations

import struct
from collections.abc import Sequence

from replog.net.http2.wire import ErrorCode
from tests.unit.net.http2.frames_of_http2 import (
    ACK,
    CONTINUATION,
    DATA,
    ENABLE_PUSH,
    END_HEADERS,
    END_STREAM,
    FRAME_SIZE,
    GET,
    GOAWAY,
    HEADERS,
    INITIAL_WINDOW,
    PADDED,
    PING,
    POST,
    PRIORITY,
    PUSH,
    RST,
    SETTINGS,
    SLOW,
    WINDOW,
    WITH_PRIORITY,
    Headers,
    block,
    call,
    frame,
    message,
    request,
    settings,
    u32,
)
from tests.unit.net.http2.http2_expected import (
    CLOSED,
    COMPRESSION,
    FLOW,
    FRAME_BYTES_MAX,
    LATER,
    PONG,
    PROTOCOL,
    SIZE,
    Answers,
    Ends,
    Expected,
    Pongs,
    Resets,
)

HALF = len(block(GET)) // 2
POSTED = frame(DATA, END_STREAM, 1, b"test")
LITERALS = (b"\x40", b"\x00", b"\x10")
X_TEST = b"\x85\xf2\xb2\x4a\x84\xff"  # the name x-test, compressed


def without(name: str) -> Headers:
    return tuple(pair for pair in GET if pair[0] != name)


CASES: dict[str, tuple[Sequence[bytes], Expected]] = {
    # -- starting, frames (sections 3 to 4)
    "3.4 settings behind the preface": ([], Pongs()),
    "3.4 the first frame is no settings": ([b"-", request()], Ends(PROTOCOL)),
    "3.4 the first frame acknowledges settings": ([b"-", frame(SETTINGS, ACK)], Ends(PROTOCOL)),
    "4.1 a frame of an unknown type": ([frame(0x16, 0, 0, bytes(8))], Pongs()),
    "4.1 flags that are not defined": ([frame(PING, 0x16, 0, PONG)], Pongs()),
    "4.1 the reserved bit of a stream is set": ([frame(PING, 0, 1 << 31, PONG)], Pongs()),
    "4.2 data of 16,384 bytes": ([request(1, POST, end=False), frame(DATA, END_STREAM, 1, bytes(16_384))], Answers()),
    "4.2 data over the limit": (
        [request(1, POST, end=False), frame(DATA, END_STREAM, 1, bytes(FRAME_BYTES_MAX + 1))],
        Resets(1, SIZE),
    ),
    "4.2 headers over the limit": (
        [frame(HEADERS, END_STREAM | END_HEADERS, 1, block(GET) + bytes(FRAME_BYTES_MAX))],
        Ends(SIZE),
    ),
    "4.3 a header block that does not decode": ([frame(HEADERS, 5, 1, b"\x40")], Ends(COMPRESSION)),
    "4.3 a priority within a header block": (
        [frame(HEADERS, END_STREAM, 1, block(GET)), frame(PRIORITY, 0, 1, bytes(4) + b"\xff")],
        Ends(PROTOCOL),
    ),
    "4.3 headers of another stream within a header block": (
        [frame(HEADERS, END_STREAM, 1, block(GET)), request(3)],
        Ends(PROTOCOL),
    ),
    # -- states of a stream (section 5)
    "5.1 idle: data": ([frame(DATA, END_STREAM, 1, b"test")], Ends(PROTOCOL)),
    "5.1 idle: a reset": ([frame(RST, 0, 1, u32(8))], Ends(PROTOCOL)),
    "5.1 idle: a window update": ([frame(WINDOW, 0, 1, u32(100))], Ends(PROTOCOL)),
    "5.1 idle: a continuation": ([frame(CONTINUATION, END_HEADERS, 1, block(GET))], Ends(PROTOCOL)),
    "5.1 idle: a priority": ([frame(PRIORITY, 0, 1, bytes(4) + b"\xff")], Pongs()),
    "5.1 idle: a window update of a stream of ours": ([request(3), frame(WINDOW, 0, 2, u32(100))], Ends(PROTOCOL)),
    "5.1 half-closed: data": ([request(1, SLOW), frame(DATA, END_STREAM, 1, b"test")], Resets(1, CLOSED)),
    "5.1 half-closed: headers": ([request(1, SLOW), request(1, SLOW)], Resets(1, CLOSED)),
    "5.1 half-closed: a continuation": (
        [request(1, SLOW), frame(CONTINUATION, END_HEADERS, 1, block(GET))],
        Resets(1, CLOSED + PROTOCOL),
    ),
    "5.1 half-closed: a window update": (
        [settings((INITIAL_WINDOW, 0)), request(), LATER, frame(WINDOW, 0, 1, u32(1))],
        Answers(1, 1),
    ),
    "5.1 half-closed: a priority": ([request(), frame(PRIORITY, 0, 1, bytes(4) + b"\xff")], Answers()),
    "5.1 half-closed: a reset": ([request(1, SLOW), frame(RST, 0, 1, u32(8))], Pongs()),
    "5.1 closed by a reset: data": (
        [request(1, POST, end=False), frame(RST, 0, 1, u32(8)), frame(DATA, END_STREAM, 1, b"test")],
        Resets(1, CLOSED),
    ),
    "5.1 closed by a reset: headers": (
        [request(1, POST, end=False), frame(RST, 0, 1, u32(8)), request()],
        Resets(1, CLOSED),
    ),
    "5.1 closed by a reset: a continuation": (
        [request(1, POST, end=False), frame(RST, 0, 1, u32(8)), frame(CONTINUATION, END_HEADERS, 1, block(GET))],
        Ends(CLOSED + PROTOCOL),
    ),
    "5.1 closed by both: data": ([request(), LATER, frame(DATA, END_STREAM, 1, b"test")], Ends(CLOSED)),
    "5.1 closed by both: headers": ([request(), LATER, request()], Ends(CLOSED)),
    "5.1 closed by both: a continuation": (
        [request(), LATER, frame(CONTINUATION, END_HEADERS, 1, block(GET))],
        Ends(CLOSED + PROTOCOL),
    ),
    "5.1 closed by both: a priority": ([request(), LATER, frame(PRIORITY, 0, 1, bytes(4) + b"\xff")], Pongs()),
    "5.1 closed by both: a window update and a reset": (
        [request(), LATER, frame(WINDOW, 0, 1, u32(1)), frame(RST, 0, 1, u32(8))],
        Pongs(),
    ),
    "5.1 refused by the server: the rest of the body": (
        [request(1, POST, ("content-length", "x"), end=False), LATER, frame(DATA, 0, 1, b"test"), POSTED],
        Pongs(),
    ),
    "5.1.1 an even stream": ([request(2)], Ends(PROTOCOL)),
    "5.1.1 a stream below the newest": ([request(5), LATER, request(3)], Ends(PROTOCOL)),
    "5.1.1 data on a stream that was left out": ([request(5), frame(DATA, 0, 3, b"test")], Ends(PROTOCOL)),
    "5.1.1 streams may be left out": ([request(5), request(9), request(1_001)], Answers(1_001)),
    "5.3.1 headers that depend on themselves": (
        [frame(HEADERS, 5 | WITH_PRIORITY, 1, u32(1) + b"\xff" + block(GET))],
        Resets(1, PROTOCOL),
    ),
    "5.3.1 a priority that depends on itself": ([frame(PRIORITY, 0, 1, u32(1) + b"\xff")], Resets(1, PROTOCOL)),
    "5.4.1 GOAWAY names the newest stream": ([request(7), frame(PING, 0, 0, b"short")], Ends(SIZE)),
    "5.5 an unknown frame within a header block": (
        [frame(HEADERS, END_STREAM, 1, block(GET)), frame(0x16, 0, 0, bytes(8))],
        Ends(PROTOCOL),
    ),
    # -- frames (section 6)
    "6.1 data on stream 0": ([frame(DATA, END_STREAM, 0, b"test")], Ends(PROTOCOL)),
    "6.1 data with padding": (
        [request(1, POST, end=False), frame(DATA, END_STREAM | PADDED, 1, b"\x05test" + bytes(5))],
        Answers(),
    ),
    "6.1 more padding than data": (
        [request(1, POST, end=False), frame(DATA, END_STREAM | PADDED, 1, b"\x06test")],
        Ends(PROTOCOL),
    ),
    "6.1 padding and no length of it": (
        [request(1, POST, end=False), frame(DATA, END_STREAM | PADDED, 1)],
        Ends(PROTOCOL + SIZE),
    ),
    "6.2 headers on stream 0": ([request(0)], Ends(PROTOCOL)),
    "6.2 headers with padding": ([frame(HEADERS, 5 | PADDED, 1, b"\x03" + block(GET) + bytes(3))], Answers()),
    "6.2 headers with priority": (
        [frame(HEADERS, 5 | WITH_PRIORITY, 1, bytes(4) + b"\xff" + block(GET))],
        Answers(),
    ),
    "6.2 headers with padding and priority": (
        [frame(HEADERS, 5 | PADDED | WITH_PRIORITY, 1, b"\x03" + bytes(4) + b"\xff" + block(GET) + bytes(3))],
        Answers(),
    ),
    "6.2 more padding than headers": (
        [frame(HEADERS, 5 | PADDED, 1, bytes((len(block(GET)) + 1,)) + block(GET))],
        Ends(PROTOCOL),
    ),
    "6.2 headers without their priority": ([frame(HEADERS, 5 | WITH_PRIORITY, 1, b"123")], Ends(SIZE)),
    "6.3 a priority on stream 0": ([frame(PRIORITY, 0, 0, bytes(4) + b"\xff")], Ends(PROTOCOL)),
    "6.3 a priority of 4 bytes": ([request(1, SLOW), frame(PRIORITY, 0, 1, bytes(4))], Resets(1, SIZE)),
    "6.3 a priority of 4 bytes, idle": ([frame(PRIORITY, 0, 1, bytes(4))], Ends(SIZE)),
    "6.4 a reset of stream 0": ([frame(RST, 0, 0, u32(8))], Ends(PROTOCOL)),
    "6.4 a reset of 3 bytes": ([request(1, SLOW), frame(RST, 0, 1, bytes(3))], Ends(SIZE)),
    "6.5 settings that acknowledge and set": ([frame(SETTINGS, ACK, 0, bytes(6))], Ends(SIZE)),
    "6.5 settings on a stream": ([frame(SETTINGS, 0, 1, struct.pack(">HI", 3, 100))], Ends(PROTOCOL)),
    "6.5 settings of 3 bytes": ([frame(SETTINGS, 0, 0, bytes(3))], Ends(SIZE)),
    "6.5.2 ENABLE_PUSH is 2": ([settings((ENABLE_PUSH, 2))], Ends(PROTOCOL)),
    "6.5.2 a window over 2^31 - 1": ([settings((INITIAL_WINDOW, 1 << 31))], Ends(FLOW)),
    "6.5.2 frames below 2^14": ([settings((FRAME_SIZE, 16_383))], Ends(PROTOCOL)),
    "6.5.2 frames over 2^24 - 1": ([settings((FRAME_SIZE, 1 << 24))], Ends(PROTOCOL)),
    "6.5.2 an unknown setting": ([settings((0xFF, 1))], Pongs()),
    "6.5.3 the last of two windows counts": (
        [settings((INITIAL_WINDOW, 100), (INITIAL_WINDOW, 1)), request()],
        Answers(1, 1),
    ),
    "6.6 a push promise": ([request(1, SLOW), frame(PUSH, END_HEADERS, 1, u32(2) + block(GET))], Ends(PROTOCOL)),
    "6.7 a ping that answers": ([frame(PING, ACK, 0, b"invalid!")], Pongs()),
    "6.7 a ping on a stream": ([frame(PING, 0, 1, bytes(8))], Ends(PROTOCOL)),
    "6.7 a ping of 6 bytes": ([frame(PING, 0, 0, bytes(6))], Ends(SIZE)),
    "6.8 GOAWAY on a stream": ([frame(GOAWAY, 0, 1, bytes(8))], Ends(PROTOCOL)),
    "6.8 GOAWAY lets open requests end": ([settings(), request(), frame(GOAWAY, 0, 0, bytes(8))], Answers()),
    "6.9 a window update of 0": ([frame(WINDOW, 0, 0, u32(0))], Ends(PROTOCOL)),
    "6.9 a window update of 0 on a stream": ([request(1, SLOW), frame(WINDOW, 0, 1, u32(0))], Resets(1, PROTOCOL)),
    "6.9 a window update of 3 bytes": ([frame(WINDOW, 0, 0, bytes(3))], Ends(SIZE)),
    "6.9.1 no more than the window": ([settings((INITIAL_WINDOW, 1)), request()], Answers(1, 1)),
    "6.9.1 a window over 2^31 - 1": ([frame(WINDOW, 0, 0, u32(2**31 - 1))] * 2, Ends(FLOW)),
    "6.9.1 a window over 2^31 - 1 on a stream": (
        [request(1, SLOW), *[frame(WINDOW, 0, 1, u32(2**31 - 1))] * 2],
        Resets(1, FLOW),
    ),
    "6.9.2 the window grows behind the request": (
        [settings((INITIAL_WINDOW, 0)), request(), LATER, settings((INITIAL_WINDOW, 1))],
        Answers(1, 1),
    ),
    "6.9.2 a window below 0": (
        [settings((INITIAL_WINDOW, 3)), request(), LATER, settings((INITIAL_WINDOW, 2)), frame(WINDOW, 0, 1, u32(2))],
        Answers(1, 4),
    ),
    "6.9.2 new settings widen a stream over 2^31 - 1": (
        [request(1, SLOW), frame(WINDOW, 0, 1, u32(2**31 - 1 - 65_535)), settings((INITIAL_WINDOW, 65_536))],
        Ends(FLOW),
    ),
    "6.10 continuations": (
        [
            frame(HEADERS, END_STREAM, 1, block(GET)[:HALF]),
            frame(CONTINUATION, 0, 1, block(GET)[HALF:-1]),
            frame(CONTINUATION, END_HEADERS, 1, block(GET)[-1:]),
        ],
        Answers(),
    ),
    "6.10 data within a header block": (
        [frame(HEADERS, 0, 1, block(POST)), frame(DATA, END_STREAM, 1, b"test")],
        Ends(PROTOCOL),
    ),
    "6.10 a continuation on stream 0": (
        [frame(HEADERS, END_STREAM, 1, block(GET)), frame(CONTINUATION, END_HEADERS, 0, b"")],
        Ends(PROTOCOL),
    ),
    "6.10 a continuation behind the end of the headers": (
        [request(1, SLOW, end=False), frame(CONTINUATION, END_HEADERS, 1, block(GET))],
        Ends(PROTOCOL),
    ),
    "6.10 a continuation behind a continuation that ended": (
        [
            frame(HEADERS, 0, 1, block(SLOW)),
            frame(CONTINUATION, END_HEADERS, 1, b""),
            frame(CONTINUATION, END_HEADERS, 1, b""),
        ],
        Ends(PROTOCOL),
    ),
    "7 an unknown error in GOAWAY": ([frame(GOAWAY, 0, 0, bytes(4) + u32(0xFF))], Ends((ErrorCode.NO_ERROR,))),
    "7 an unknown error in a reset": ([request(1, SLOW), frame(RST, 0, 1, u32(0xFF))], Pongs()),
    # -- requests (section 8)
    "8.1 headers behind the body do not end the stream": (
        [request(1, POST, end=False), frame(HEADERS, END_HEADERS, 1, block((("x-test", "ok"),)))],
        Resets(1, PROTOCOL),
    ),
    "8.1 trailers": (
        [request(1, POST, end=False), frame(DATA, 0, 1, b"test"), frame(HEADERS, 5, 1, block((("x-test", "ok"),)))],
        Answers(),
    ),
    "8.1 a pseudo-header among the trailers": (
        [request(1, POST, end=False), frame(HEADERS, 5, 1, block(((":method", "GET"),)))],
        Resets(1, PROTOCOL),
    ),
    "8.1.1 less data than content-length": (
        [request(1, POST, ("content-length", "5"), end=False), POSTED],
        Resets(1, PROTOCOL),
    ),
    "8.1.1 more data than content-length": (
        [
            request(1, POST, ("content-length", "5"), end=False),
            frame(DATA, 0, 1, b"test"),
            frame(DATA, END_STREAM, 1, b"test"),
        ],
        Resets(1, PROTOCOL),
    ),
    "8.1.1 no data and a content-length": ([request(1, POST, ("content-length", "5"))], Resets(1, PROTOCOL)),
    "8.1.1 a content-length that is no number": (
        [request(1, POST, ("content-length", "4,4"), end=False)],
        Resets(1, PROTOCOL),
    ),
    "8.2 a capital letter in a name": ([request(1, GET, ("X-Test", "ok"))], Resets(1, PROTOCOL)),
    "8.2 a blank in a name": ([request(1, GET, ("x test", "ok"))], Resets(1, PROTOCOL)),
    "8.2 an empty name": ([request(1, GET, ("", "ok"))], Resets(1, PROTOCOL)),
    "8.2 a new line in a value": ([request(1, GET, ("x-test", "a\r\nb: c"))], Resets(1, PROTOCOL)),
    "8.2.2 connection": ([request(1, GET, ("connection", "keep-alive"))], Resets(1, PROTOCOL)),
    "8.2.2 transfer-encoding": ([request(1, GET, ("transfer-encoding", "chunked"))], Resets(1, PROTOCOL)),
    "8.2.2 te: trailers, deflate": ([request(1, GET, ("te", "trailers, deflate"))], Resets(1, PROTOCOL)),
    "8.2.2 te: trailers": ([request(1, GET, ("te", "trailers"))], Answers()),
    "8.3 an unknown pseudo-header": ([request(1, ((":test", "ok"), *GET))], Resets(1, PROTOCOL)),
    "8.3 a pseudo-header of answers": ([request(1, ((":status", "200"), *GET))], Resets(1, PROTOCOL)),
    "8.3 a pseudo-header behind the others": ([request(1, (("x-test", "ok"), *GET))], Resets(1, PROTOCOL)),
    "8.3.1 an empty :path": ([request(1, (*without(":path"), (":path", "")))], Resets(1, PROTOCOL)),
    "8.3.1 no :method": ([request(1, without(":method"))], Resets(1, PROTOCOL)),
    "8.3.1 no :scheme": ([request(1, without(":scheme"))], Resets(1, PROTOCOL)),
    "8.3.1 no :path": ([request(1, without(":path"))], Resets(1, PROTOCOL)),
    "8.3.1 :method twice": ([request(1, ((":method", "GET"), *GET))], Resets(1, PROTOCOL)),
    "8.3.1 :path twice": ([request(1, ((":path", "/"), *GET))], Resets(1, PROTOCOL)),
    "8.3.1 HEAD has no body": ([request(1, ((":method", "HEAD"), *without(":method")))], Answers(1, 0)),
    "8.3.1 POST": ([request(1, POST, end=False), POSTED], Answers()),
    "8.4 a push promise of the client": ([frame(PUSH, END_HEADERS, 1, u32(2))], Ends(PROTOCOL)),
    # -- header compression (RFC 7541)
    "7541 2.3.3 an index that no table has": ([frame(HEADERS, 5, 1, block(GET) + b"\xc6")], Ends(COMPRESSION)),
    "7541 2.3.3 the name of an index that no table has": (
        [frame(HEADERS, 5, 1, block(GET) + b"\x7f\x07\x02ok")],
        Ends(COMPRESSION),
    ),
    "7541 4.2 a new table size behind a header": ([frame(HEADERS, 5, 1, block(GET) + b"\x21")], Ends(COMPRESSION)),
    "7541 4.2 a new table size in front": ([frame(HEADERS, 5, 1, b"\x20" + block(GET))], Answers()),
    "7541 4.2 no new table size behind the acknowledgement": (
        [frame(SETTINGS, ACK), request(), request(3)],
        Answers(3),
    ),
    "7541 4.2 two new table sizes in front": ([frame(HEADERS, 5, 1, b"\x20\x3f\xe1\x1f" + block(GET))], Answers()),
    "7541 5.1 a number without an end": ([frame(HEADERS, 5, 1, b"\x7f" + b"\xff" * 1_000)], Ends(COMPRESSION)),
    "7541 5.2 padding of more than 7 bits": (
        [frame(HEADERS, 5, 1, block(GET) + b"\x00" + X_TEST + b"\x84\x49\x50\x9f\xff")],
        Ends(COMPRESSION),
    ),
    "7541 5.2 padding of zeros": (
        [frame(HEADERS, 5, 1, block(GET) + b"\x00" + X_TEST + b"\x83\x49\x50\x90")],
        Ends(COMPRESSION),
    ),
    "7541 5.2 the end of a string within": (
        [frame(HEADERS, 5, 1, block(GET) + b"\x00\x85\xf2\xb2\x4a\x87\xff\xff\xff\xfd\x25\x42\x7f")],
        Ends(COMPRESSION),
    ),
    "7541 6.1 index 0": ([frame(HEADERS, 5, 1, block(GET) + b"\x80")], Ends(COMPRESSION)),
    "7541 6.1 an index": ([frame(HEADERS, 5, 1, block(GET) + b"\xba")], Answers()),
    "7541 6.2 literals of all kinds": (
        [frame(HEADERS, 5, 1, block(GET) + b"".join(kind + b"\x06x-test\x02ok" for kind in LITERALS))],
        Answers(),
    ),
    "7541 6.2 compressed literals of all kinds": (
        [frame(HEADERS, 5, 1, block(GET) + b"".join(kind + X_TEST + b"\x84\x9c\x48\xac\xa4" for kind in LITERALS))],
        Answers(),
    ),
    "7541 6.3 a table over the limit": ([frame(HEADERS, 5, 1, b"\x3f\xe1\x5f" + block(GET))], Ends(COMPRESSION)),
    "7541 6.3 a table over the limit that was acknowledged": (
        [frame(SETTINGS, ACK), frame(HEADERS, 5, 1, b"\x21" + block(GET))],
        Ends(COMPRESSION),
    ),
    "7541 2.3.2 a request may refer to an earlier one, until the table is gone": (
        [
            frame(HEADERS, 5, 1, block(GET) + b"\x40\x06x-test\x02ok"),
            frame(HEADERS, 5, 3, block(GET) + b"\xbe"),
            frame(SETTINGS, ACK),
            frame(HEADERS, 5, 5, block(GET) + b"\xbe"),
        ],
        Ends(COMPRESSION),
    ),
    # -- gRPC over it
    "gRPC a call": ([request(1, call("Echo"), end=False), frame(DATA, END_STREAM, 1, message(b"x" * 95))], Answers()),
    "gRPC a call whose timeout changes": (
        [
            request(1, call("Echo"), ("grpc-timeout", "10S"), end=False),
            frame(DATA, END_STREAM, 1, message(b"")),
            request(3, call("Echo"), ("grpc-timeout", "9999m"), end=False),
            frame(DATA, END_STREAM, 3, message(b"x" * 95)),
        ],
        Answers(3),
    ),
}  # fmt: skip
