"""Event latency with 10,000 watches and 10,000 puts per second.

Each put carries its scheduled time, so the latency is end to end: writer delay, commit on a
majority, and delivery to the watcher.
"""

from __future__ import annotations

import asyncio
import re
import select
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cluster.bench.plain_etcd import PlainConnection, count_messages, put_request, watch_request
from cluster.bench.tables import Lines, header
from replog.errors import OperatorError
from replog.net.http2 import wire
from replog.server.local import LocalCluster

WATCHES: Final = 10_000
STREAMS: Final = 100
_LATE_SECONDS_MAX: Final = 10.0
"""How long to wait for the last events after the last put."""
_OPEN_MAX: Final = 4_000
"""Puts in flight. A connection allows 4,096."""
_TIME: Final = re.compile(rb"@(\d{19})@")
"""In each value: when it was due, in ns."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Delivered:
    """Latencies from a put's scheduled time to the arrival of its event."""

    events: int
    per_second: float
    p50_ms: float
    p99_ms: float
    max_ms: float


async def watches(where: str, *, seconds: float, rate: int = 10_000) -> Lines:
    """Once with the watches at the leader, and once at a follower."""
    local = LocalCluster.create(where, 3, cluster_id="watches", process={"app": "kv", "log_level": "warning"})
    with local:
        local.start_all()
        await local.wait_serving()
        yield header("Watching", "Watches", "Streams", "Puts/s", "p50, ms", "p99, ms", "Maximum, ms")
        for name in ("the leader", "a follower"):
            leader = await local.wait_leader()
            watched = leader if name == "the leader" else next(node for node in local.nodes if node != leader)
            addresses = local.node(leader).address, local.node(watched).address
            found = await asyncio.to_thread(deliver, *addresses, seconds=seconds, rate=rate)
            yield (
                f"| {name} | {WATCHES:,} | {STREAMS} | {found.per_second:,.0f} | {found.p50_ms:.1f} "
                f"| {found.p99_ms:.1f} | {found.max_ms:.1f} |"
            )
        await asyncio.to_thread(local.stop_all)
        await local.disconnect()


def deliver(
    leader: str,
    watched: str,
    *,
    seconds: float,
    streams: int = STREAMS,
    watches: int = WATCHES,
    rate: int = 10_000,
    payload_bytes: int = 100,
    warm_up_seconds: float = 1.0,
) -> Delivered:
    """Write to the node at `leader`, and watch each key once at `watched`.

    Raises `OperatorError` unless every put is delivered exactly once.
    """
    keys = [b"watched/%08d" % (number * 7_919 % watches) for number in range(watches)]
    with PlainConnection(watched) as reader, PlainConnection(leader) as writer:
        _watch(reader, keys, streams)
        return _write(
            writer,
            reader,
            keys,
            seconds=seconds,
            rate=rate,
            payload_bytes=payload_bytes,
            warm_up_seconds=warm_up_seconds,
        )


def _watch(reader: PlainConnection, keys: Sequence[bytes], streams: int) -> None:
    """Returns when all watches have begun."""
    head, begun = reader.head("Watch/Watch"), 0
    for number in range(min(streams, len(keys))):
        requests = [watch_request(key) for key in keys[number::streams]]
        reader.socket.sendall(reader.begin(head, requests, ends=False))
    while begun < len(keys):
        begun += sum(count_messages(data) for kind, data in reader.receive() if kind == wire.DATA)


def _write(
    writer: PlainConnection,
    reader: PlainConnection,
    keys: Sequence[bytes],
    *,
    seconds: float,
    rate: int,
    payload_bytes: int,
    warm_up_seconds: float,
) -> Delivered:
    clock, head, rest = time.perf_counter_ns, writer.head("KV/Put"), b"v" * max(0, payload_bytes - 21)
    total = int(rate * (seconds + warm_up_seconds))
    counted_from = int(rate * warm_up_seconds)
    began, sent, acknowledged = clock(), 0, 0
    taken: list[tuple[int, int]] = []
    """When a put was due, and how long its event took."""
    deadline = began + int((seconds + warm_up_seconds + _LATE_SECONDS_MAX) * 1e9)
    while len(taken) < total or acknowledged < total:
        now = clock()
        if now > deadline:
            raise OperatorError(
                f"this machine cannot sustain {rate:,} puts/s now: of {total:,}, {sent:,} were sent, {acknowledged:,}"
                f" acknowledged and {len(taken):,} delivered in time"
            )
        due = min(total, (now - began) * rate // 1_000_000_000, acknowledged + _OPEN_MAX)
        if due > sent:
            puts = []
            for number in range(sent, due):
                value = b"@%019d@%b" % (began + number * 1_000_000_000 // rate, rest)
                puts.append(writer.begin(head, [put_request(keys[number % len(keys)], value)], ends=True))
            writer.socket.sendall(b"".join(puts))
            sent = due
        for ready in select.select([writer.socket, reader.socket], [], [], 0.001)[0]:
            if ready is writer.socket:
                acknowledged += sum(kind == wire.HEADERS for kind, _ in writer.receive())
                continue
            for _, message in reader.receive():
                now = clock()
                taken += [(int(written), now - int(written)) for written in _TIME.findall(message)]
    if len({written for written, _ in taken}) != total:
        raise OperatorError(f"{len(taken)} events arrived for {total} puts, including duplicates")
    counted = sorted(late for written, late in taken if written >= began + counted_from * 1_000_000_000 // rate)
    return Delivered(
        events=len(counted),
        per_second=len(counted) / seconds,
        p50_ms=counted[len(counted) // 2] / 1e6,
        p99_ms=counted[len(counted) * 99 // 100] / 1e6,
        max_ms=counted[-1] / 1e6,
    )
