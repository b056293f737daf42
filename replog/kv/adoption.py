"""Importing the writes of another store, such as etcd.

Keys keep their revisions, versions and leases, so a client can resume from a revision that it
remembers. This is possible only while this store has no other writer::

    a new store   <- Adopt(source, revision 900, ...)   all keys, in batches, in revision order
                  <- Adopt(source, revision 901, ...)   later writes at the source
                  <- Adopt(0, revision 901, ...)        the import is finished

No lease expires during the import, because its holder still renews it at the source. Leases get
their full TTL when the import finishes, or when any other write arrives, which also ends it.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from replog.kv.commands import TTL_SECONDS_MAX, Adopt, InvalidCommand, Item, check_key
from replog.kv.errors import NotACopy
from replog.kv.leases import Leases
from replog.kv.versions.keyspace import KeySpace
from replog.types import Time

_REVISION_MAX: Final = 2**62
"""Leaves headroom for as many writes again."""


class Adoption(Struct, frozen=True, array_like=True):
    """The state of an import."""

    source: int = 0
    """The ID of the source store; 0 if this store is not, or no longer, a copy."""
    revision: int = 0
    """The last imported revision. While it equals the store's, there has been no other write."""
    is_finished: bool = False

    def holds_leases(self, revision: int) -> bool:
        """Whether lease expiry is suspended, given the store's `revision`."""
        return bool(self.source) and not self.is_finished and self.revision == revision


def adopt(versions: KeySpace, leases: Leases, known: Adoption, command: Adopt, revision: int, now: Time) -> Adoption:
    """Apply `command` to a store at `revision`.

    Raises `InvalidCommand` or `NotACopy`, leaving the state unchanged.
    """
    source = command.source or known.source
    is_copy = known.source == source and known.revision == revision
    if not is_copy and (len(versions) or not command.source):
        raise NotACopy(f"the store has {len(versions)} keys, and they are not those of the other store alone")
    _check(versions, leases, command, revision)
    for lease, ttl in command.leases:
        if lease not in leases:
            leases.grant(lease, ttl, now)
    for item in command.items:
        before = versions.live(item.key)
        if before is not None and before.lease and before.lease != item.lease:
            leases.by_id[before.lease].keys.discard(item.key)
        versions.adopt(item)
        if item.lease:
            leases.by_id[item.lease].keys.add(item.key)
    if command.revision > revision and not command.is_complete:
        versions.compacted = command.revision
    if command.has_all_leases:
        _match_leases(versions, leases, dict(command.leases), now)
    if not command.source:
        leases.renew_all(now)
    return Adoption(source, command.revision, is_finished=not command.source)


def _match_leases(versions: KeySpace, leases: Leases, at_source: dict[int, int], now: Time) -> None:
    """Reconcile leases with the source's. Watches do not report ended or regranted leases."""
    for number, lease in list(leases.by_id.items()):
        if number not in at_source:
            if not any(map(versions.live, lease.keys)):
                leases.end(number)
        elif at_source[number] != lease.ttl:
            keys = leases.end(number)
            leases.grant(number, at_source[number], now)
            leases.by_id[number].keys = keys


def _check(versions: KeySpace, leases: Leases, command: Adopt, revision: int) -> None:
    if not revision <= command.revision <= _REVISION_MAX:
        raise NotACopy(f"the store is at revision {revision}, which is newer than {command.revision}")
    given = {lease for lease, _ in command.leases}
    if any(
        not -(2**63) <= lease < 2**63 or not lease or not 1 <= ttl <= TTL_SECONDS_MAX for lease, ttl in command.leases
    ):
        raise InvalidCommand("a lease that is 0, or lasts for less than a second or too long")
    newest = revision
    live: dict[bytes, bool] = {}
    for item in command.items:
        _check_item(item)
        if item.revision < newest or item.revision == revision:
            raise NotACopy(f"the store is at revision {newest}, and {item.key[:64]!r} was written at {item.revision}")
        newest = item.revision
        if item.lease and item.lease not in given and item.lease not in leases:
            raise InvalidCommand(f"key {item.key[:64]!r} has lease {item.lease}, which is not there")
        if not item.version and not live.get(item.key, versions.live(item.key) is not None):
            raise InvalidCommand(f"a deletion of {item.key[:64]!r}, which is absent")
        live[item.key] = item.version > 0
    if newest > command.revision:
        raise InvalidCommand(f"a write of revision {newest}, and the newest one is {command.revision}")


def _check_item(item: Item) -> None:
    check_key(item.key)
    is_put = item.version > 0 and 0 < item.created <= item.revision
    is_deletion = not (item.version or item.created or item.lease or item.value)
    if not is_put and not is_deletion:
        raise InvalidCommand(f"key {item.key[:64]!r} with numbers that no write leaves")
