"""Scrubbing: rereads the data directory, to find corruption while good copies still exist."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Executor
from contextlib import suppress
from itertools import chain
from typing import Final

from replog.errors import NodeStopped, StorageFailed
from replog.net.scheduling import cancel_and_wait
from replog.node.driver.owner import Owner
from replog.storage.corruption.scrub import STEP_BYTES, ScrubFinding, Step
from replog.storage.repairs import ScrubReport
from replog.text.loggers import named_logger

logger = named_logger("replog")

_REPAIR_TIMEOUTS: Final = 3
"""How long a requested scrub waits for its repairs, in maximum election timeouts."""


class Scrubber:
    """Reads in a thread, and hands its findings to the replica."""

    def __init__(self, owner: Owner, threads: Executor) -> None:
        self._owner = owner
        self._threads = threads
        self._repair = owner.replica.corruption
        self._config = owner.replica.config.node
        self._tasks: dict[str, asyncio.Task[None]] = {}

    def start(self) -> None:
        if self._repair.repairer is not None and self._config.scrub_interval_seconds:
            self._tasks["periodic"] = asyncio.get_running_loop().create_task(self._repeat(), name="replog-scrub")

    async def stop(self) -> None:
        await cancel_and_wait(*self._tasks.values())

    async def scrub_now(self) -> ScrubReport:
        """See `replog.node.node.Node.scrub`."""
        replica, loop = self._owner.replica, asyncio.get_running_loop()
        cluster, journal = replica.config.cluster, replica.repairs
        before = Counter(journal.counts)
        try:
            verified_bytes = await self._pass()
        except OSError as error:
            raise StorageFailed(f"{self._config.directory}: scrubbing: {error}") from error
        ends = loop.time() + _REPAIR_TIMEOUTS * cluster.election_timeout_ticks_max * cluster.tick_ms / 1000
        while self._is_repairing and loop.time() < ends and not self._owner.has_ended:  # noqa: ASYNC110
            await asyncio.sleep(cluster.tick_ms / 1000)
        count = (journal.counts - before).total()
        repairs = tuple(journal.recent)[-count:] if count else ()
        return ScrubReport(
            verified_bytes=verified_bytes,
            repairs=repairs,
            is_healthy=not self._is_repairing,
            problem=self._repair.any_problem,
        )

    @property
    def _is_repairing(self) -> bool:
        return self._repair.is_active or self._repair.is_repairing_files

    def check_snapshots(self) -> None:
        """A transfer has failed in a way that a corrupt file would explain."""
        running = self._tasks.get("snapshots")
        if running is None or running.done():
            self._tasks["snapshots"] = asyncio.get_running_loop().create_task(self._quietly(snapshots_only=True))

    async def _repeat(self) -> None:
        while not self._owner.has_ended:
            await asyncio.sleep(self._config.scrub_interval_seconds)
            await self._quietly(bytes_per_second=self._config.scrub_bytes_per_second)

    async def _quietly(self, *, bytes_per_second: int = 0, snapshots_only: bool = False) -> None:
        try:
            with suppress(NodeStopped):
                await self._pass(bytes_per_second, snapshots_only=snapshots_only)
        except OSError as error:
            logger.warning("%s: the scrub did not finish, and will be repeated: %s", self._config.node_id, error)

    async def _pass(self, bytes_per_second: int = 0, *, snapshots_only: bool = False) -> int:
        """Verify everything once. Returns the number of bytes read."""
        if self._repair.repairer is None:
            return 0
        steps, total_bytes, is_over = self._repair.repairer.scrub(snapshots_only=snapshots_only), 0, False
        if self._repair.files is not None and not snapshots_only:
            steps = chain(steps, self._repair.files.scrub())
        while not is_over:
            if self._owner.has_ended:
                raise NodeStopped("the node has stopped")
            size_bytes, findings, is_over = await asyncio.get_running_loop().run_in_executor(
                self._threads, _some, steps
            )
            total_bytes += size_bytes
            for finding in findings:
                self._repair.found(finding)
                self._owner.inbox.wake()
            if bytes_per_second:
                await asyncio.sleep(size_bytes / bytes_per_second)
        if not snapshots_only:
            self._repair.count_scrub()
        return total_bytes


def _some(steps: Iterator[Step]) -> tuple[int, list[ScrubFinding], bool]:
    """Read about `STEP_BYTES`. Returns how much it was, the findings, and whether that was all."""
    size_bytes, findings = 0, []
    for step in steps:
        if isinstance(step, int):
            size_bytes += step
        else:
            findings.append(step)
        if size_bytes >= STEP_BYTES:
            return size_bytes, findings, False
    return size_bytes, findings, True
