"""Leases, which expire unless they are renewed, and take their keys with them.

Expiry uses the cluster time, which is the same on every node and stops while there is no leader. A
new leader extends the leases that are about to expire, because their holders must find it first.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from heapq import heapify, heappop, heappush, heapreplace
from typing import Final

from msgspec import Struct

from replog.kv.commands import TTL_SECONDS_MAX, InvalidCommand
from replog.kv.errors import LeaseExists, LeaseUnknown
from replog.kv.steps import uncollected
from replog.kv.versions.version import Version
from replog.types import Time
from replog.wal.format.checksum import crc32

_NUMBER_MAX: Final = 2**63 - 1
_FINDING_MS: Final = 1_000
_GRACE_TTL_MAX: Final = 4
"""In seconds: how much of its TTL a lease gets back from a new leader."""
_LEASE_BYTES: Final = 500
"""The memory charged for a lease without keys."""
_MARK = struct.Struct("<qQQ")


class StoredLease(Struct, array_like=True, gc=False):
    lease: int
    ttl: int
    """In seconds."""
    expires: Time
    keys: set[bytes] = set()


class Leases:
    """Invariant: a key is in the `keys` of the lease that its entry in `Versions.newest` names.

    So `keys` may include deleted ones while the `Removal` of a range is pending.
    """

    def __init__(self, leases: Iterable[StoredLease] = (), extended: Iterable[int] = ()) -> None:
        self.extended = uncollected(set(extended))
        """The leases that a new leader has extended since their last renewal."""
        self.by_id: dict[int, StoredLease] = uncollected({})
        for lease in leases:
            self.by_id[lease.lease] = lease
            uncollected(lease.keys)
        self.sum = sum(map(_mark_of, self.by_id.values()))
        """The sum of the leases' checksums, for the state digest."""
        self._heap = self._new_heap()
        """The expiry heap, updated lazily: it may hold ended leases and outdated times."""

    def _new_heap(self) -> list[tuple[Time, int]]:
        heap = [(lease.expires, number) for number, lease in self.by_id.items()]
        heapify(heap)
        return uncollected(heap)

    def __contains__(self, lease: int) -> bool:
        return lease in self.by_id

    @property
    def size_bytes(self) -> int:
        return _LEASE_BYTES * len(self.by_id)

    def find(self, lease: int) -> StoredLease:
        """Raises `LeaseUnknown`."""
        found = self.by_id.get(lease)
        if found is None:
            raise LeaseUnknown(lease)
        return found

    def grant(self, lease: int, ttl: int, now: Time) -> None:
        """Raises `InvalidCommand` or `LeaseExists`."""
        if not lease or not -_NUMBER_MAX - 1 <= lease <= _NUMBER_MAX or not 1 <= ttl <= TTL_SECONDS_MAX:
            raise InvalidCommand(
                f"lease {lease} for {ttl} s; allowed are numbers of 64 bits but 0, and 1 to {TTL_SECONDS_MAX} s"
            )
        if lease in self.by_id:
            raise LeaseExists(lease)
        granted = self.by_id[lease] = StoredLease(lease, ttl, now + 1000 * ttl, uncollected(set()))
        self.sum += _mark_of(granted)
        heappush(self._heap, (granted.expires, lease))

    def renew(self, lease: int, now: Time) -> int:
        """Renew a lease and return its TTL, or 0 if it does not exist."""
        found = self.by_id.get(lease)
        if found is None:
            return 0
        self.sum -= _mark_of(found)
        found.expires = max(found.expires, now + 1000 * found.ttl)
        self.extended.discard(lease)
        self.sum += _mark_of(found)
        return found.ttl

    def renew_all(self, now: Time) -> None:
        """Reset all TTLs, plus time for the holders to find the leader."""
        pack, begins, change = _MARK.pack, now + _FINDING_MS, 0
        for each in self.by_id.values():  # `renew` inlined: this runs in one step for all leases
            if (expires := begins + 1000 * each.ttl) > each.expires:
                change += crc32(pack(each.lease, each.ttl, expires)) - crc32(pack(each.lease, each.ttl, each.expires))
                each.expires = expires
        self.sum += change
        self._heap = self._new_heap()  # else `next_end` would have to sift every one of them

    def extend_expiring(self, now: Time) -> None:
        """Leave the holders time to find a new leader.

        A lease is extended only once per renewal, or changing leaders could keep it alive for ever.
        """
        begins = now + _FINDING_MS
        latest = begins + 1000 * _GRACE_TTL_MAX
        for each in [each for each in self.by_id.values() if each.expires < latest and each.lease not in self.extended]:
            if (expires := min(begins + 1000 * each.ttl, latest)) > each.expires:
                self.sum -= _mark_of(each)
                each.expires = expires
                self.extended.add(each.lease)
                self.sum += _mark_of(each)
        self._heap = self._new_heap()

    def end(self, lease: int) -> set[bytes]:
        """End a lease. Returns its keys. Raises `LeaseUnknown`."""
        found = self.find(lease)
        self.sum -= _mark_of(found)
        del self.by_id[lease]
        self.extended.discard(lease)
        if len(self._heap) > 2 * len(self.by_id):
            self._heap = self._new_heap()
        return found.keys

    def detach(self, versions: Iterable[Version]) -> None:
        """Detach the keys of `versions` from their leases, because they were superseded."""
        for version in versions:
            if version.lease and (lease := self.by_id.get(version.lease)) is not None:
                lease.keys.discard(version.key)

    def next_end(self) -> Time | None:
        """The earliest expiry time, or None if there are no leases."""
        heap = self._heap
        while heap:
            expires, number = heap[0]
            lease = self.by_id.get(number)
            if lease is None:
                heappop(heap)
            elif lease.expires == expires:
                return expires
            else:
                heapreplace(heap, (lease.expires, number))
        return None

    def ended(self, now: Time) -> Iterator[int]:
        """Yield the expired leases. The caller must end each before requesting the next."""
        while (expires := self.next_end()) is not None and expires <= now:
            yield self._heap[0][1]

    def ending(self, now: Time, limit: int) -> list[StoredLease]:
        """The first leases that `ended` would yield, at most `limit`. The caller may keep them."""
        first: list[tuple[Time, int]] = []
        while len(first) < limit and (expires := self.next_end()) is not None and expires <= now:
            first.append(heappop(self._heap))
        for each in first:
            heappush(self._heap, each)
        return [self.by_id[number] for _, number in dict.fromkeys(first)]

    def freeze(self) -> list[StoredLease]:
        no_keys: set[bytes] = set()  # a snapshot has the keys' leases in its items
        return uncollected([StoredLease(each.lease, each.ttl, each.expires, no_keys) for each in self.by_id.values()])


def _mark_of(lease: StoredLease) -> int:
    mark: int = crc32(_MARK.pack(lease.lease, lease.ttl, lease.expires))
    return mark
