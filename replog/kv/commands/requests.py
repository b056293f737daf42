"""Commands and queries of the key-value store, and their limits."""

from __future__ import annotations

import secrets
from enum import IntEnum
from typing import Final

from msgspec import Struct

from replog.errors import CallerError
from replog.kv.commands.auth import AuthCommand

KEY_BYTES_MAX: Final = 2**16 - 1
OPERATIONS_MAX: Final = 5_000
"""Per transaction, counting all comparisons and branches. The etcd API may allow fewer."""
KEYS_SCANNED_MAX: Final = 100_000
"""Total over the ranges of a transaction. A single range may cover more."""
PAGE_ITEMS_MAX: Final = 10_000
PAGE_BYTES_MAX: Final = 1024 * 1024
"""Size of the keys and values in one page, well below the gRPC message limit.

A larger item is returned in a page of its own.
"""
ANSWER_BYTES_MAX: Final = 16 * 1024 * 1024
"""Size of the keys and values in a command's result, which nodes cache for client retries."""
HISTORY_BYTES_MAX: Final = 256 * 1024 * 1024
"""The default history limit. Live keys do not count towards it."""
TTL_SECONDS_MAX: Final = 9_000_000_000
TO_THE_END: Final = b"\0"
_NESTED_MAX: Final = 16
TOO_DEEP: Final = f"transactions within transactions; allowed are {_NESTED_MAX}"


class InvalidCommand(CallerError):
    """The request is malformed or exceeds a limit of the key-value store. Correct the request."""


class Item(Struct, frozen=True, array_like=True, gc=False):
    """One version of a key, with its value and metadata."""

    key: bytes
    revision: int
    """The revision of this write (etcd's `mod_revision`)."""
    value: bytes
    created: int = 0
    """The revision at which the key was last created (etcd's `create_revision`)."""
    version: int = 1
    """The number of writes since the key was created; 0 marks a deletion."""
    lease: int = 0
    """The ID of the lease that the key is attached to; 0 for none."""


class Order(IntEnum):
    """The sort order of a `Range`."""

    NONE = 0
    ASCENDING = 1
    DESCENDING = 2


class Field(IntEnum):
    """The field of an `Item` to compare or sort by."""

    VERSION = 0
    CREATED = 1
    REVISION = 2
    VALUE = 3
    LEASE = 4
    KEY = 5


class Relation(IntEnum):
    """How a `Compare` relates a key's field to the expected value."""

    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3


class Range(Struct, frozen=True, array_like=True, tag=1, kw_only=True):
    """Read the items of a key range, sorted by key unless `order` and `field` say otherwise."""

    key: bytes
    end: bytes = b""
    limit: int = 0
    """The maximum number of items; 0 for no limit."""
    revision: int = 0
    """The revision to read at; 0 for the current one."""
    order: Order = Order.NONE
    field: Field = Field.KEY
    """The field to sort by."""
    keys_only: bool = False
    """Omit the values."""
    count_only: bool = False
    revision_min: int = 0
    revision_max: int = 0
    created_min: int = 0
    created_max: int = 0
    """These four bounds filter items by `revision` and `created`, inclusively; 0 for no bound."""
    bytes_max: int = PAGE_BYTES_MAX
    """The maximum total size of keys and values. A single larger item is still returned."""


class Changes(Struct, frozen=True, array_like=True, tag=11):
    """Query the writes to a key range, starting at revision `since`."""

    key: bytes
    end: bytes
    since: int
    skipped: int = 0
    """Copied from the previous `Changed`."""
    goes_on: bool = False
    """The caller is continuing a watch, so recently compacted writes are returned too."""


class Put(Struct, frozen=True, array_like=True, tag=2):
    """Set the value of a key, creating the key if it is absent."""

    key: bytes
    value: bytes | None
    """None keeps the current value."""
    lease: int | None = 0
    """The lease to attach; 0 for none. None keeps the current lease."""
    previous: bool = False
    """Return the previous item."""


class Delete(Struct, frozen=True, array_like=True, tag=3):
    """Delete `key`, or the range from `key` to `end`. `previous` returns the deleted items."""

    key: bytes
    end: bytes = b""
    previous: bool = False


class Compare(Struct, frozen=True, array_like=True):
    """A transaction condition, which holds if it is true for every key in the range.

    The numeric fields of an absent key are 0, and comparing its value always fails.
    """

    key: bytes
    relation: Relation
    field: Field
    expected: int | bytes
    end: bytes = b""


class Transaction(Struct, frozen=True, array_like=True, tag=4):
    """Atomically run `success` if every comparison holds, and `failure` otherwise."""

    compare: list[Compare]
    success: list[Range | Put | Delete | Transaction]
    failure: list[Range | Put | Delete | Transaction] = []


class Grant(Struct, frozen=True, array_like=True, tag=5):
    """Create a lease. After `ttl` seconds without a renewal it expires and its keys are deleted."""

    lease: int
    """The lease ID, chosen randomly by the caller."""
    ttl: int


class Renew(Struct, frozen=True, array_like=True, tag=6):
    """Restart the TTL of a lease."""

    lease: int


class Revoke(Struct, frozen=True, array_like=True, tag=7):
    """End a lease, and delete the keys that are attached to it."""

    lease: int


class Compact(Struct, frozen=True, array_like=True, tag=8):
    """Discard the versions that were replaced or deleted up to `revision`."""

    revision: int


class Keep(Struct, frozen=True, array_like=True, tag=9):
    """Set the limits for automatic compaction, which halves the history; 0 means no limit."""

    revisions: int
    size_bytes: int


class Adopt(Struct, frozen=True, array_like=True, tag=12):
    """Import writes from another store, keeping their revisions. See `replog.kv.adoption`."""

    source: int
    """The ID of the source store; 0 finishes the import."""
    revision: int
    """The source's revision after `items`, which becomes this store's revision."""
    items: list[Item]
    """Writes newer than this store's, in revision order. A deletion has version 0."""
    leases: list[tuple[int, int]] = []
    """ID and TTL in seconds of the leases that this store lacks."""
    is_complete: bool = False
    """No intermediate write is omitted, so older revisions stay readable."""
    has_all_leases: bool = False
    """`leases` is complete: listed leases get its TTLs, and unlisted leases without keys end."""


class Alarm(Struct, frozen=True, array_like=True, tag=10):
    """Raise or clear an alarm.

    While an alarm is raised, compacted versions are freed immediately instead of after 30 seconds.
    """

    member: int
    kind: int
    is_on: bool


Operation = Range | Put | Delete | Transaction
Command = Operation | Grant | Renew | Revoke | Compact | Keep | Adopt | Alarm | AuthCommand


def check_key(key: bytes) -> bytes:
    """Return `key`, or raise `InvalidCommand` if it is empty or too long."""
    if not 1 <= len(key) <= KEY_BYTES_MAX:
        raise InvalidCommand(f"key of {len(key)} bytes; allowed are 1 to {KEY_BYTES_MAX}")
    return key


def end_of(prefix: bytes) -> bytes:
    """Return the `end` of the range of all keys that start with `prefix`."""
    begin = prefix.rstrip(b"\xff")
    return begin[:-1] + bytes((begin[-1] + 1,)) if begin else TO_THE_END


def is_within(key: bytes, begin: bytes, end: bytes) -> bool:
    """Whether the range from `begin` to `end` contains `key`."""
    if not end:
        return key == begin
    return key >= begin and (end == TO_THE_END or key < end)


def new_lease_id() -> int:
    """Generate a random lease ID."""
    return secrets.randbelow(2**63 - 1) + 1


def only_reads(transaction: Transaction) -> bool:
    """Whether no branch writes, including those of nested transactions."""
    nested = [transaction]
    for each in nested:
        for operation in (*each.success, *each.failure):
            if type(operation) is Transaction:
                nested.append(operation)
            elif type(operation) is not Range:
                return False
    return True


def is_too_deep(transaction: Transaction, depth: int = 1) -> bool:
    """Return whether `transaction` exceeds the nesting limit."""
    return depth > _NESTED_MAX or any(
        is_too_deep(each, depth + 1)
        for each in (*transaction.success, *transaction.failure)
        if type(each) is Transaction
    )
