"""The targets of a copy: a replog cluster that keeps revisions, or any etcd-compatible store."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import Final, Protocol

from replog.errors import CommandFailed, ProposalTooLarge
from replog.kv.client import KeyValueClient
from replog.kv.commands import TTL_SECONDS_MAX, Adopt, Item
from replog.kv.errors import NotACopy
from replog.kv.mirror.etcd_client import EtcdClient, EtcdRefused, EtcdUnreachable, ignoring
from replog.kv.mirror.reading import Progress, Reading, no_progress, read_all, read_leases
from replog.net.scheduling import sleep_unless
from replog.rpc.etcd import api_pb2 as pb

_STEP_BYTES: Final = 512 * 1024
"""The size of a write batch. A single revision may exceed it."""
_STEP_ITEMS: Final = 2048
_OPERATIONS_MAX: Final = 128
"""etcd's default limit for a transaction."""
_ADVICE: Final = "Copy into a new cluster, or overwrite the existing keys with --replace"
_RENEWALS_A_TERM: Final = 3
_RENEWALS_A_STREAM: Final = 500
_ITEM_BYTES: Final = 64
_by_revision = attrgetter("revision")


class CopyTarget(Protocol):
    """The destination of a copy. Invariant: it gets what the source had at some revision."""

    keeps_revisions: bool

    async def fill(self, reading: Reading, leases: Mapping[int, int], report: Progress) -> None:
        """Make the keys equal to `reading`."""

    async def follow(self, items: Sequence[Item], leases: Mapping[int, int]) -> None:
        """Apply later writes. `leases` has the TTLs of the new leases that `items` refer to."""

    def can_finish(self, leases: Mapping[int, int]) -> bool:
        """Whether `finish` can set the TTLs of these leases. If not, `fill` must run again."""

    async def finish(self, leases: Mapping[int, int]) -> None:
        """End the copy. `leases` is the source's complete set."""


class Adopting:
    """A replog cluster that is empty, or holds only an earlier copy of the same source.

    Keys keep their revisions, versions and leases.
    """

    keeps_revisions = True

    def __init__(self, store: KeyValueClient, client: EtcdClient) -> None:
        """`store` and `client` must connect to the same cluster."""
        self._store = store
        self._client = client
        self._source = self._revision = 0

    async def fill(self, reading: Reading, leases: Mapping[int, int], report: Progress) -> None:
        known = await read_all(self._client, keys_only=True)
        self._source, self._revision = reading.cluster_number or 1, known.revision
        there = {item.key: item.revision for item in known.items}
        new: list[Item] = []
        for item in reading.items:
            revision = there.pop(item.key, 0)
            if item.revision > known.revision:
                new.append(item)
            elif revision != item.revision:
                raise NotACopy(f"the cluster is at revision {known.revision} because of other writes. {_ADVICE}")
        if there and reading.revision <= known.revision:
            raise NotACopy(f"the cluster has {len(there)} keys that are not at the source. {_ADVICE}")
        new += (Item(key, reading.revision, b"", 0, 0) for key in there)
        new.sort(key=_by_revision)
        missing = list(leases.items())
        done = 0
        for step in _steps(new):
            await self._adopt(step, step[-1].revision, missing)
            missing = []
            done += len(step)
            report(done, len(new))
        await self._adopt([], reading.revision, missing)

    async def follow(self, items: Sequence[Item], leases: Mapping[int, int]) -> None:
        for step in _steps(items):
            await self._adopt(step, step[-1].revision, list(leases.items()), is_complete=True)

    def can_finish(self, leases: Mapping[int, int]) -> bool:  # noqa: ARG002 - any TTL can be adopted
        return True

    async def finish(self, leases: Mapping[int, int]) -> None:
        await self._adopt([], self._revision, list(leases.items()), has_all_leases=True)
        self._source = 0
        await self._adopt([], self._revision, [])

    async def _adopt(self, items: list[Item], revision: int, leases: list[tuple[int, int]], **flags: bool) -> None:
        try:
            await self._store.execute(Adopt(self._source, revision, items, leases, **flags))
        except ProposalTooLarge as error:
            raise NotACopy(f"revision {revision} is too large for one command: {error}. {_ADVICE}") from None
        except CommandFailed as error:
            if error.kind == NotACopy.__name__:
                raise NotACopy(f"{error.detail}. {_ADVICE}") from None
            raise
        self._revision = revision


class Putting:
    """Any store with the etcd API. Keys get new revisions.

    Leased keys are created one by one, in their creation order at the source, because that order
    determines the holders and waiters of locks and elections.
    """

    keeps_revisions = False

    def __init__(self, client: EtcdClient, *, replaces: bool = False) -> None:
        """`replaces` allows a non-empty target, whose other keys are deleted."""
        self._client = client
        self._replaces = replaces
        self._leases: dict[int, int] = {}
        self._renewing: asyncio.Task[None] | None = None
        self._seconds_min = TTL_SECONDS_MAX
        """The shortest TTL so far."""
        self._has_shorter = asyncio.Event()

    async def fill(self, reading: Reading, leases: Mapping[int, int], report: Progress) -> None:
        there = {item.key: item for item in (await read_all(self._client)).items}
        if there and not self._replaces:
            raise NotACopy(
                f"{self._client.where} has {len(there)} keys already. Check the address, or delete them with --replace"
            )
        await self._check_size(reading.items)
        self._replaces = True  # from now on, the target's keys are this copy's
        # A lease's TTL cannot be changed, so revoke it with its keys and grant it again.
        changed = _changed(await read_leases(self._client), leases)
        await self._revoke(changed)
        there = {key: item for key, item in there.items() if item.lease not in changed}
        await self._grant(leases)
        misplaced = _misplaced(reading.items, there)
        new: list[Item] = []
        for item in reading.items:
            found = there.pop(item.key, None) if item.key not in misplaced else None
            if found is None or (found.value, found.lease) != (item.value, item.lease):
                new.append(item)
        new.sort(key=lambda item: item.created if item.lease else item.revision)
        await self._write([Item(key, 0, b"", 0, 0) for key in there] + new, report)

    async def follow(self, items: Sequence[Item], leases: Mapping[int, int]) -> None:
        await self._grant(leases)
        await self._write(items, no_progress, follows=True)

    def can_finish(self, leases: Mapping[int, int]) -> bool:
        return not _changed(self._leases, leases)

    async def finish(self, leases: Mapping[int, int]) -> None:
        try:
            await self._grant(leases)
            await self._revoke(self._leases.keys() - leases.keys())
            await self._renew_all()
        finally:
            if self._renewing is not None:
                self._renewing.cancel()

    async def _check_size(self, items: Sequence[Item]) -> None:
        """Raise `NotACopy` if the target rejects the largest item's size. Writes nothing."""
        largest = max(items, key=_size_of, default=None)
        if largest is not None and _size_of(largest) > _STEP_BYTES:
            await self._send(pb.TxnRequest(failure=[_operation_of(largest)]), [largest])

    async def _send(self, request: pb.TxnRequest, items: Sequence[Item]) -> None:
        try:
            await self._client.call("KV/Txn", request, pb.TxnResponse)
        except EtcdRefused as error:
            if "large" not in error.text:
                raise
            largest = max(items, key=_size_of)
            raise NotACopy(
                f"key {largest.key[:64]!r} with {len(largest.value):,} bytes is too large for {error}. Raise the"
                " limit there (etcd's --max-request-bytes), or delete the key"
            ) from None

    async def _write(self, items: Sequence[Item], report: Progress, *, follows: bool = False) -> None:
        """Write `items` in transactions."""
        done = 0
        for step in _transactions(items, follows=follows):
            request = pb.TxnRequest(success=map(_operation_of, step))
            try:
                await self._send(request, step)
            except EtcdRefused as error:
                if "lease not found" not in error.text:
                    raise
                await self._grant(self._leases)  # a lease expired before it was renewed
                await self._send(request, step)
            done += len(step)
            report(done, len(items))

    async def _grant(self, leases: Mapping[int, int]) -> None:
        for lease, seconds in leases.items():
            request = pb.LeaseGrantRequest(ID=lease, TTL=seconds)
            with ignoring("already exists"):
                await self._client.call("Lease/LeaseGrant", request, pb.LeaseGrantResponse)
            self._leases[lease] = seconds
            if seconds < self._seconds_min:
                self._seconds_min = seconds
                self._has_shorter.set()
            if self._renewing is None:
                self._renewing = asyncio.get_running_loop().create_task(self._renew())

    async def _revoke(self, leases: set[int]) -> None:
        for lease in leases:
            with ignoring("not found"):
                await self._client.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease), pb.LeaseRevokeResponse)
            self._leases.pop(lease, None)

    async def _renew(self) -> None:
        """Keep the leases alive at the target until their holders switch over from the source."""
        while True:
            await sleep_unless(self._has_shorter, self._seconds_min / _RENEWALS_A_TERM)
            self._has_shorter.clear()
            with suppress(EtcdRefused, EtcdUnreachable):  # the next write reports it
                await self._renew_all()

    async def _renew_all(self) -> None:
        requests = [pb.LeaseKeepAliveRequest(ID=lease) for lease in self._leases]
        for begin in range(0, len(requests), _RENEWALS_A_STREAM):
            await self._client.send_all("Lease/LeaseKeepAlive", requests[begin : begin + _RENEWALS_A_STREAM])


def _changed(granted: Mapping[int, int], wanted: Mapping[int, int]) -> set[int]:
    """The leases whose granted TTL differs from the wanted one."""
    return {lease for lease, seconds in granted.items() if wanted.get(lease, seconds) != seconds}


def _misplaced(items: Iterable[Item], there: Mapping[bytes, Item]) -> set[bytes]:
    """Keys whose leases must be recreated: all from the first absent or out-of-order one."""
    leased = sorted((item for item in items if item.lease), key=attrgetter("created"))
    at_source = at_target = 0
    for position, item in enumerate(leased):
        found = there.get(item.key)
        if found is None or found.created < at_target + (item.created > at_source):
            return {each.key for each in leased[position:]}
        at_source, at_target = item.created, found.created
    return set()


def _size_of(item: Item) -> int:
    return len(item.key) + len(item.value) + _ITEM_BYTES


def _operation_of(item: Item) -> pb.RequestOp:
    if not item.version:
        return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=item.key))
    return pb.RequestOp(request_put=pb.PutRequest(key=item.key, value=item.value, lease=item.lease))


def _steps(items: Iterable[Item]) -> Iterator[list[Item]]:
    """Split `items` into batches of whole revisions."""
    step: list[Item] = []
    size_bytes = 0
    for item in items:
        if step and (size_bytes > _STEP_BYTES or len(step) >= _STEP_ITEMS) and item.revision != step[-1].revision:
            yield step
            step, size_bytes = [], 0
        step.append(item)
        size_bytes += _size_of(item)
    if step:
        yield step


def _transactions(items: Iterable[Item], *, follows: bool) -> Iterator[list[Item]]:
    """Split `items` into transactions that fit the limits and write no key twice.

    Leased keys are created in one transaction only if they were at the source. With `follows`,
    `items` is a complete history, so only version 1 creates a key.
    """
    step: dict[bytes, Item] = {}
    size_bytes = created = 0
    for item in items:
        grown_bytes = _size_of(item)
        is_full = len(step) == _OPERATIONS_MAX or size_bytes + grown_bytes > _STEP_BYTES
        joins_queue = item.lease and (item.version == 1 or not follows)
        if step and (is_full or item.key in step or (joins_queue and created not in (0, item.created))):
            yield [*step.values()]
            step, size_bytes, created = {}, 0, 0
        if joins_queue:
            created = item.created
        step[item.key] = item
        size_bytes += grown_bytes
    if step:
        yield [*step.values()]
