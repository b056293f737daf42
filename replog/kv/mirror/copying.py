"""Copies a running store to another one, and verifies the copy.

::

    read      all keys at one revision, in pages
    write     what differs at the target
    protect   the keys with the source's users, and again after the last write
    follow    later writes, until the caller says to stop
    compare   all keys of both sides

If the source compacts history that has not been followed yet, all keys are read again and the
differences are written. In the same way, rerunning an interrupted copy resumes it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from replog.errors import ReplogError
from replog.kv.commands import Item
from replog.kv.mirror.etcd_client import EtcdClient
from replog.kv.mirror.reading import (
    HistoryLost,
    Reading,
    changes,
    digest_of,
    keys_written_since,
    newest_revision,
    read_all,
    read_leases,
)
from replog.kv.mirror.targets import CopyTarget
from replog.net.scheduling import cancel_and_wait

_POLL_SECONDS: Final = 0.2
FOLLOWING: Final = "following, at revision"

PhaseProgress = Callable[[str, int, int], None]
"""A progress callback: the phase, the amount done and the total."""


class Differs(ReplogError):
    """The copy could not be verified. Stop all writers and copy again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Copied:
    keys: int
    leases: int
    revision: int
    """The source's revision. The target has exactly the writes up to it."""
    target_revision: int
    digest: str
    """The SHA-256 of the contents, equal on both sides."""
    keys_written_since: int
    """Later source writes, not copied. Deletions are excluded: leases expire as clients stop."""


class Copying:
    def __init__(self, source: EtcdClient, target: EtcdClient, into: CopyTarget, report: PhaseProgress) -> None:
        """`into` writes to `target`."""
        self._source = source
        self._target = target
        self._into = into
        self._report = report
        self._leases: dict[int, int] = {}
        """The TTLs of the leases that the target has, by ID."""

    async def run(
        self, enough: asyncio.Event | None = None, protect: Callable[[], Awaitable[None]] | None = None
    ) -> Copied:
        """Copy the source, and follow its writes until `enough` is set; without it, copy once.

        `protect` runs before the writes are followed, and before clients may use the target.
        Raises `Differs`, `NotACopy` and the errors of `EtcdClient.call`.
        """
        while True:
            reading = await self._fill()
            if protect is not None and enough is not None:
                await protect()
            revision = reading.revision
            try:
                if enough is not None:
                    revision = await self._follow(revision, enough)
            except HistoryLost as error:
                self._report(f"{error}: rereading all keys", 0, 0)
                continue
            leases = await read_leases(self._source)
            if self._into.can_finish(leases):
                break
            self._report("a lease was granted again with a different TTL: rereading all keys", 0, 0)
        at_target = await newest_revision(self._target)
        if protect is not None:
            await protect()
        await self._into.finish(leases)
        self._report("copied: clients may use the target now; comparing both sides", 0, 0)
        if reading.revision != revision:
            try:
                reading = await read_all(self._source, revision=revision)
            except HistoryLost:
                raise Differs(
                    f"copied up to revision {revision}, but could not verify the copy: {self._source.where} has"
                    " compacted that revision. Stop its clients first"
                ) from None
        return await self._compare(reading, at_target, len(leases))

    async def _fill(self) -> Reading:
        reading = await read_all(self._source, lambda done, total: self._report("read", done, total))
        self._leases = await read_leases(self._source)
        self._leases |= await self._missing(reading.items)
        await self._into.fill(reading, self._leases, lambda done, total: self._report("written", done, total))
        return reading

    async def _missing(self, items: list[Item]) -> dict[int, int]:
        """The TTLs of the leases in `items` that the target lacks.

        A lease that has already ended gets one second; the deletion of its keys will follow.
        """
        new = {item.lease for item in items if item.lease and item.lease not in self._leases}
        return dict.fromkeys(new, 1) | await read_leases(self._source, new)

    async def _follow(self, revision: int, enough: asyncio.Event) -> int:
        """Mirror later writes. Returns the revision up to which the target is complete."""
        writing = asyncio.Lock()
        seen = revision

        async def write() -> None:
            nonlocal seen
            async for items in changes(self._source, revision + 1):
                async with writing:
                    missing = await self._missing(items)
                    await self._into.follow(items, missing)
                    self._leases |= missing
                    seen = items[-1].revision
                    self._report(FOLLOWING, seen, seen)

        work = asyncio.create_task(write())
        waiting = asyncio.create_task(enough.wait())
        try:
            await asyncio.wait([work, waiting], return_when=asyncio.FIRST_COMPLETED)
            last = await newest_revision(self._source) if not work.done() else 0
            while seen < last and not work.done():
                await asyncio.wait([work], timeout=_POLL_SECONDS)
            if work.done():
                work.result()
            async with writing:  # let the write in flight finish
                work.cancel()
            return seen
        finally:
            await cancel_and_wait(work, waiting)

    async def _compare(self, reading: Reading, at_target: int, leases: int) -> Copied:
        found = await read_all(
            self._target, lambda done, total: self._report("compared", done, total), revision=at_target
        )
        exact = self._into.keeps_revisions
        expected, digest = (digest_of(items, with_revisions=exact) for items in (reading.items, found.items))
        if expected != digest:
            raise Differs(
                f"verification failed: {self._source.where} has {len(reading.items)} keys at revision"
                f" {reading.revision}, {self._target.where} has {len(found.items)} at {at_target}, and they are not"
                " the same"
            )
        return Copied(
            keys=len(found.items),
            leases=leases,
            revision=reading.revision,
            target_revision=at_target,
            digest=digest,
            keys_written_since=await keys_written_since(self._source, reading.revision),
        )
