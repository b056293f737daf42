"""Counts the bytecodes that one write costs each of three nodes. Unlike a time, the count repeats.

::

    python -m cluster.bench.bytecodes [--in-flight N] [--by function|file]

Each node runs in a thread of its own, with real sockets and files. Tracing is slow, so the nodes'
clock advances by a fixed step per batch, and ticks keep their usual share of the work.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final

import replog
from cluster.bench.counter import CommandCounter
from cluster.bench.tables import header, row
from replog.server.local_files import free_ports

_ROOT: Final = f"{Path(replog.__file__).parent}/"
_BATCHES: Final = 400
_BATCH_SECONDS: Final = 0.0005
_TIMEOUT_SECONDS: Final = 300


class _Clock:
    """Real time, except while `frozen` is set."""

    frozen = behind = 0.0

    def __call__(self) -> float:
        return self.frozen or time.monotonic() - self.behind


class _Count:
    """The trace function of one code object."""

    def __init__(self, code: CodeType) -> None:
        self.code = code
        self.bytecodes = self.calls = 0

    def step(self, _frame: FrameType, event: str, _argument: object) -> Any:
        self.bytecodes += event == "opcode"


class _TracedNode:
    def __init__(self, node: replog.Node, clock: _Clock) -> None:
        self.node = node
        self.counts: dict[int, _Count] = {}
        self._loop = asyncio.new_event_loop()
        self._loop.time = clock  # type: ignore[method-assign]
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def run(self, coroutine: Any) -> None:
        asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(_TIMEOUT_SECONDS)

    async def trace(self, *, is_on: bool) -> None:
        sys.settrace(self._on_call if is_on else None)

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Any:
        code = frame.f_code
        if not code.co_filename.startswith(_ROOT):
            return None
        count = self.counts.setdefault(id(code), _Count(code))
        count.calls += 1
        frame.f_trace, frame.f_trace_lines, frame.f_trace_opcodes = count.step, False, True
        return count.step


async def _write(node: replog.Node, clock: _Clock, in_flight: int) -> None:
    for _ in range(_BATCHES):
        clock.frozen += _BATCH_SECONDS
        await asyncio.gather(*(node.submit(bytes(100)) for _ in range(in_flight)))


def _measure(directory: str, in_flight: int) -> dict[str, list[_TracedNode]]:
    members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3))}
    cluster, clock, nodes = replog.ClusterConfig(initial_members=members), _Clock(), []
    for name, address in members.items():
        config = replog.NodeConfig(node_id=name, data_dir=f"{directory}/{name}", bind_address=address, insecure=True)
        nodes.append(_TracedNode(replog.Node(cluster, config, CommandCounter(), clock=clock), clock))
        nodes[-1].run(nodes[-1].node.start())
    for each in nodes:
        each.run(each.node.propose(b""))
    time.sleep(1)  # the cluster version rises
    clock.frozen = clock()
    leader = next(each for each in nodes if each.node.is_leader)
    leader.run(_write(leader.node, clock, in_flight))
    for each in nodes:
        each.run(each.trace(is_on=True))
    leader.run(_write(leader.node, clock, in_flight))
    for each in nodes:
        each.run(each.trace(is_on=False))
    clock.behind, clock.frozen = time.monotonic() - clock.frozen, 0.0
    for each in nodes:
        each.run(each.node.stop())
    return {"leader": [leader], "followers": [each for each in nodes if each is not leader]}


def table(directory: str) -> str:
    """The cost of a single write."""
    lines = [header("Per single write", "Bytecodes", "Python calls")]
    for label, nodes in zip(("Leader", "Both followers together"), _measure(directory, 1).values(), strict=True):
        counts = [count for each in nodes for count in each.counts.values()]
        totals = sum(each.bytecodes for each in counts), sum(each.calls for each in counts)
        lines.append(row(label, *(f"{total / _BATCHES:,.0f}" for total in totals)))
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--in-flight", type=int, default=1)
    parser.add_argument("--by", choices=("function", "file"))
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="replog-bytecodes-") as directory:
        roles = _measure(directory, options.in_flight)
    for role, nodes in roles.items():
        bytecodes: Counter[str] = Counter()
        calls: Counter[str] = Counter()
        for each in nodes:
            for found in each.counts.values():
                code = found.code
                name = code.co_filename.removeprefix(_ROOT) + (f" {code.co_qualname}" if options.by != "file" else "")
                bytecodes[name] += found.bytecodes
                calls[name] += found.calls
        print(f"{role}: {bytecodes.total() / _BATCHES:,.0f} bytecodes, {calls.total() / _BATCHES:,.0f} calls per batch")
        for name, count in sorted(bytecodes.items()) if options.by else ():
            if count >= 3 * _BATCHES:
                print(f"{count / _BATCHES:6.0f} {calls[name] / _BATCHES:4.1f} {name}")


if __name__ == "__main__":
    main()
