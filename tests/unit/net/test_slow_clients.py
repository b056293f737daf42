"""The listener's timeouts end a transfer that has stalled, and never one that makes progress."""

import asyncio
import socket
import sys

import pytest

from replog.net.frames import LENGTH
from replog.net.http1 import Http1
from replog.net.transports import SendProgress
from tests.unit.net.http2.frames_of_http2 import (
    ACK,
    DATA,
    END_STREAM,
    GET,
    GOAWAY,
    HEADERS,
    PING,
    POST,
    RST,
    WINDOW,
    call,
    frame,
    message,
    request,
    u32,
)
from tests.unit.net.http2.test_http2_limits import HELLO, WIDE
from tests.unit.net.test_frames import PONG, End
from tests.unit.net.wire import MIB, RawClient, Site, Wire

STEPS = 200
STEP_SECONDS = 2.0
STEP_BYTES = 4_000
BODY_BYTES = STEPS * STEP_BYTES


def http1_client(site):
    wire = Wire()
    protocol = Http1(site.page, {}, site.slots.take(wire, "client:1"))
    wire.set_protocol(protocol)
    protocol.connection_made(wire)
    return wire


# A transfer is a generator that moves STEP_BYTES at each step, and returns whether it was served.


def http1_upload(site):
    wire = http1_client(site)
    wire.get_protocol().data_received(b"POST / HTTP/1.1\r\nHost: t\r\nContent-Length: %d\r\n\r\n" % BODY_BYTES)
    for _ in range(STEPS):
        wire.get_protocol().data_received(bytes(STEP_BYTES))
        yield
    return wire.written.startswith(b"HTTP/1.1 200")


def http1_download(site, target=b"/", headers=b""):
    wire = http1_client(site)
    wire.is_read = False
    wire.get_protocol().data_received(b"GET %b HTTP/1.1\r\nHost: t\r\n%b\r\n" % (target, headers))
    for _ in range(STEPS - 1):
        yield
        wire.read_some(STEP_BYTES)
    return wire.is_open


def http1_download_and_close(site):
    return http1_download(site, headers=b"Connection: close\r\n")


def http1_stream(site):
    return http1_download(site, b"/stream")


def http2_upload(site, headers=POST, prefix=b"", queued=b""):
    client = RawClient(site, WIDE + queued + request(3, headers, end=False) + frame(DATA, 0, 3, prefix))
    for step in range(STEPS):
        client.send(frame(DATA, END_STREAM if step == STEPS - 1 else 0, 3, bytes(STEP_BYTES)))
        yield
    if queued:
        client.send(frame(DATA, END_STREAM, 1, b"x"))
        yield
    heads = [found.data[:1] for found in client.frames() if found.type == HEADERS and "END_STREAM" not in found.flags]
    return heads == [b"\x88"] * (2 if queued else 1)


def grpc_upload(site):
    return http2_upload(site, call("Echo"), message(bytes(BODY_BYTES))[:5])


def http2_upload_behind_another(site):
    return http2_upload(site, queued=request(1, POST, end=False))


def http2_download_by_window(site, streams=(1,)):
    """The client gives window to one stream after the other."""
    site.answer_bytes = BODY_BYTES // len(streams)
    client = RawClient(site, HELLO + b"".join(request(number) for number in streams))
    for step in range(STEPS):
        yield
        number = streams[step * len(streams) // STEPS]
        client.send(frame(WINDOW, 0, 0, u32(STEP_BYTES)) + frame(WINDOW, 0, number, u32(STEP_BYTES)))
    yield
    found = client.frames()
    return sum(len(each.data) for each in found if each.type == DATA) == BODY_BYTES


def http2_download_behind_another(site):
    return http2_download_by_window(site, (1, 3))


def http2_download_by_socket(site, last=b""):
    client = RawClient(site, WIDE)
    client.wire.is_read = False
    client.send(request(1, GET) + last)
    for _ in range(STEPS - 1):
        yield
        client.wire.read_some(STEP_BYTES)
    return client.wire.is_open and not any(found.type == RST for found in client.frames())


def http2_download_and_close(site):
    return http2_download_by_socket(site, frame(GOAWAY, 0, 0, bytes(8)))


def frames_download(site, close=False):
    end = End(silence_seconds_max=60.0, is_waiting=True)
    end.wire.is_read = False
    end.frames.write((bytes(BODY_BYTES),))
    if close:
        end.frames.close(14, "this node is stopping")
    for _ in range(STEPS - 1):
        yield
        end.wire.read_some(STEP_BYTES)
    return end.wire.is_open


def frames_download_and_close(site):
    return frames_download(site, close=True)


TRANSFERS = [
    http1_upload,
    http1_download,
    http1_download_and_close,
    http1_stream,
    http2_upload,
    grpc_upload,
    http2_upload_behind_another,
    http2_download_by_window,
    http2_download_behind_another,
    http2_download_by_socket,
    http2_download_and_close,
    frames_download,
    frames_download_and_close,
]


async def is_served(transfer, stall_seconds):
    site = Site()
    site.answer_bytes = BODY_BYTES
    steps = transfer(site)
    for step in range(2 * STEPS):
        try:
            next(steps)
        except StopIteration as end:
            return end.value
        await asyncio.sleep(STEP_SECONDS + (stall_seconds if step == STEPS // 2 else 0))
    raise AssertionError("the transfer does not end")


@pytest.mark.usefixtures("own_clock")
@pytest.mark.parametrize("transfer", TRANSFERS)
async def test_steady_progress_is_never_cut_off(transfer):
    assert await is_served(transfer, stall_seconds=0)


@pytest.mark.usefixtures("own_clock")
@pytest.mark.parametrize("transfer", TRANSFERS)
async def test_a_stalled_transfer_is_ended(transfer):
    assert not await is_served(transfer, stall_seconds=90)


@pytest.mark.usefixtures("own_clock")
async def test_small_calls_do_not_keep_a_stalled_response_alive():
    site = Site()
    site.answer_bytes = MIB
    client = RawClient(site, HELLO + frame(WINDOW, 0, 0, u32(2**30)) + request(1))

    for number in range(3, 60, 2):
        client.send(request(number, call("Echo"), end=False) + frame(DATA, END_STREAM, number, message(b"x")))
        client.send(frame(PING, ACK, 0, bytes(8)))
        await asyncio.sleep(STEP_SECONDS)

    assert [found.stream_id for found in client.frames() if found.type == RST] == [1]


@pytest.mark.usefixtures("own_clock")
async def test_keepalives_that_piled_up_under_backpressure_are_no_flood():
    end = End()
    end.frames.pause_reading()
    await asyncio.sleep(300)
    end.frames.resume_reading()

    end.send(PONG * 3_000 + LENGTH.pack(1) + b"x")

    assert end.received == [b"x"]
    assert end.frames.is_open


@pytest.mark.skipif(sys.platform != "linux", reason="reads Linux's TCP_INFO")
async def test_progress_is_seen_while_only_the_kernel_has_a_backlog():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, *server.getsockname())
        with server.accept()[0] as reader:
            transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 200_000)
            transport.write(bytes(100_000))
            assert not transport.get_write_buffer_size()
            progress = SendProgress()
            progress.check(transport)

            reader.recv(50_000, socket.MSG_WAITALL)
            assert progress.check(transport)

            reader.recv(50_000, socket.MSG_WAITALL)
            progress.check(transport)
            transport.write(b"a ping")
            reader.recv(6, socket.MSG_WAITALL | socket.MSG_PEEK)
            assert not progress.check(transport), "the kernel of a frozen client takes this too"
            transport.abort()
            await asyncio.sleep(0)
