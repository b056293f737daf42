"""Closed loops of callers: tasks, threads, and connections that repeat an encoded request.

Each function returns the calls per second. A caller gets its own number, for use as its key.
"""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from threading import Barrier

from replog.errors import OperatorError

Reader = Callable[[asyncio.StreamReader], Awaitable[None]]
"""Reads one reply, and raises `OperatorError` unless it reports a success."""


async def from_tasks(call: Callable[[int], Awaitable[object]], callers: int, seconds: float) -> float:
    async def repeat(number: int) -> int:
        count = 0
        while not count or time.monotonic() < began + seconds:
            await call(number)
            count += 1
        return count

    began = time.monotonic()
    return sum(await asyncio.gather(*map(repeat, range(callers)))) / (time.monotonic() - began)


async def from_threads(call: Callable[[int], object], callers: int, seconds: float) -> float:
    began: list[float] = []
    all_started = Barrier(callers, lambda: began.append(time.monotonic()))

    def repeat(number: int) -> int:
        all_started.wait()
        count = 0
        while not count or time.monotonic() < began[0] + seconds:
            call(number)
            count += 1
        return count

    with ThreadPoolExecutor(callers) as threads:
        counts = await asyncio.gather(*(asyncio.wrap_future(threads.submit(repeat, each)) for each in range(callers)))
        return sum(counts) / (time.monotonic() - began[0])


async def from_connections(
    address: str,
    tls: ssl.SSLContext | None,
    request: Callable[[int], bytes],
    read: Reader,
    callers: int,
    seconds: float,
) -> float:
    """Each caller has a connection, with one request in flight."""
    host, _, port = address.rpartition(":")
    connections = []
    async with AsyncExitStack() as opened:
        for number in range(callers):
            reader, writer = await asyncio.open_connection(host, int(port), ssl=tls, limit=2**20)
            opened.callback(writer.transport.abort)
            connections.append((reader, writer, data := request(number)))
            writer.write(data)  # a node closes a connection that stays silent while the others open
            await read(reader)

        async def call(number: int) -> None:
            reader, writer, data = connections[number]
            writer.write(data)
            await read(reader)

        return await from_tasks(call, callers, seconds)


def http_request(method: str, path: str, body: bytes = b"") -> bytes:
    head = f"{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n"
    return f"{head}content-length: {len(body)}\r\n\r\n".encode() + body


async def read_http(reader: asyncio.StreamReader) -> None:
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    if not head.startswith(b"http/1.1 200"):
        raise OperatorError(f"a request has failed: {head + await reader.read(500)!r}")
    if length := head.partition(b"content-length: ")[2].partition(b"\r\n")[0]:
        await reader.readexactly(int(length))
    else:  # the chunks hold JSON, which has no empty line
        await reader.readuntil(b"\r\n0\r\n")
        while await reader.readline() != b"\r\n":  # etcd's trailers
            pass


def resp_request(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(each), each) for each in words)


async def read_resp(reader: asyncio.StreamReader) -> None:
    line = await reader.readline()
    if line.startswith(b"$") and line[1:2].isdigit():
        await reader.readexactly(int(line[1:]) + 2)
    elif line != b"+OK\r\n":
        raise OperatorError(f"a request has failed: {line!r}")
