"""A thread writes to a connection while its event loop is blocked."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from replog.net.frames import FramedConnection


@pytest.fixture
async def ends():
    ours, theirs = socket.socketpair()
    theirs.settimeout(10)
    frames = FramedConnection(payload_bytes_max=100, silence_seconds_max=60, deliver=id, ended=id)
    transport, _ = await asyncio.get_running_loop().create_connection(lambda: frames, sock=ours)
    with theirs, closing(transport):
        yield frames, theirs
    await asyncio.sleep(0)


async def test_a_write_needs_no_loop_and_none_follows_the_close(ends):
    frames, theirs = ends
    with closing(frames.side_writer()) as writer, ThreadPoolExecutor(1) as thread:
        thread.submit(writer.write, b"pulse").result()
        assert theirs.recv(100) == b"pulse"
        frames.close()
        writer.write(b"late")
    assert await asyncio.to_thread(theirs.recv, 100) == b""


async def test_a_frame_that_the_kernel_does_not_take_whole_ends_the_connection(ends):
    frames, theirs = ends
    with closing(frames.side_writer()) as writer:
        for _ in range(64):
            writer.write(bytes(1 << 20))
    with theirs.makefile("rb") as stream:
        assert len(stream.read()) < 64 << 20


async def test_a_connection_outlasts_a_lack_of_descriptors(ends, monkeypatch):
    def refuse(_):
        raise OSError("too many open files")

    frames, _ = ends
    monkeypatch.setattr("replog.net.frames.SideWriter", refuse)
    assert frames.side_writer() is None
    assert frames.is_open
