"""A closed-loop load generator: one worker per operation in flight, timing each operation."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

Operation = Callable[[Any], Awaitable[object]]


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadResult:
    """The measurements of a closed loop after its warm-up."""

    operations: int
    seconds: float
    operations_before: int
    """Operations of the warm-up."""
    cpu_seconds: float
    """CPU time of this process, with the warm-up and without the evaluation of the latencies."""
    p50_ms: float
    p99_ms: float
    max_ms: float

    @property
    def per_second(self) -> float:
        return self.operations / self.seconds


async def closed_loop(
    operation: Operation, arguments: Iterator[Any], *, in_flight: int, seconds: float, warmup_seconds: float = 0.5
) -> LoadResult:
    """Call `operation` with successive `arguments`, from `in_flight` workers.

    Runs for `seconds` after the warm-up. An error of an operation ends the loop and is raised.
    """
    clock = time.perf_counter
    argument = arguments.__next__
    start = clock() + min(warmup_seconds, seconds / 2)
    deadline = start + seconds
    ends: list[list[float]] = []
    """The times of each worker: the start of its first operation, then the end of each one.

    The next operation begins when one ends.
    """
    before = 0

    async def worker() -> None:
        nonlocal before
        while clock() < start:
            await operation(argument())
            before += 1
        mine = [clock()]
        ends.append(mine)
        note = mine.append
        while True:
            await operation(argument())
            now = clock()
            note(now)
            if now >= deadline:
                return

    cpu_before = time.process_time()
    workers = [asyncio.create_task(worker()) for _ in range(in_flight)]
    try:
        await asyncio.gather(*workers)
    finally:
        for task in workers:
            task.cancel()
    elapsed, cpu_seconds = clock() - start, time.process_time() - cpu_before
    ordered = sorted(ended - began for mine in ends for began, ended in pairwise(mine))
    assert ordered, "every worker does at least one operation"
    return LoadResult(
        operations=len(ordered),
        seconds=elapsed,
        operations_before=before,
        cpu_seconds=cpu_seconds,
        p50_ms=ordered[len(ordered) // 2] * 1e3,
        p99_ms=ordered[len(ordered) * 99 // 100] * 1e3,
        max_ms=ordered[-1] * 1e3,
    )
