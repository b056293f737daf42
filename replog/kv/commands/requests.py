"""What can be asked of the key-value store."""

from __future__ import annotations

import secrets
from enum import IntEnum
from typing import Final

from msgspec import Struct

from replog.errors import CallerError
from replog.kv.commands.auth import AuthCommand

KEY_BYTES_MAX: Final = 2**16 - 1
OPERATIONS_MAX: Final = 5_000
"""Of a transaction with all its comparisons and branches. A node may allow fewer in etcd's API."""
KEYS_LOOKED_AT_MAX: Final = 100_000
"""By the ranges of a transaction together. One range alone may have more."""
PAGE_ITEMS_MAX: Final = 10_000
PAGE_BYTES_MAX: Final = 1024 * 1024
"""Keys and values in one answer, bytes; well under a gRPC message.

One item larger than this is answered alone.
"""
ANSWER_BYTES_MAX: Final = 16 * 1024 * 1024
"""Keys and values in the answer to one command. Nodes keep it until the client has it."""
HISTORY_BYTES_MAX: Final = 256 * 1024 * 1024
"""Default. What is live comes on top of it."""
TTL_SECONDS_MAX: Final = 9_000_000_000
TO_THE_END: Final = b"\0"
_NESTED_MAX: Final = 16
TOO_DEEP: Final = f"transactions within transactions; allowed are {_NESTED_MAX}"


class InvalidCommand(CallerError):
    """The bytes are no command or query of the key-value store, or break a limit.

    Correct the request.
    """


class Item(Struct, frozen=True, array_like=True, gc=False):
    """A key as it was left by a write."""

    key: bytes
    revision: int
    """Of the write."""
    value: bytes
    created: int = 0
    """Revision of the write that has made the key, after it was absent."""
    version: int = 1
    """So often it was written since; 0: this is a deletion."""
    lease: int = 0
    """The key ends with this lease; 0: with none."""


class Order(IntEnum):
    NONE = 0
    ASCENDING = 1
    DESCENDING = 2


class Field(IntEnum):
    """Of an item: what is compared, or sorted by."""

    VERSION = 0
    CREATED = 1
    REVISION = 2
    VALUE = 3
    LEASE = 4
    KEY = 5


class Relation(IntEnum):
    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3


class Range(Struct, frozen=True, array_like=True, tag=1, kw_only=True):
    """The items of a range, in the order of their keys unless another one is named."""

    key: bytes
    end: bytes = b""
    limit: int = 0
    """At most so many; 0: all."""
    revision: int = 0
    """As they were at this revision; 0: as they are."""
    order: Order = Order.NONE
    field: Field = Field.KEY
    """Sort by this."""
    keys_only: bool = False
    """Leave the values out."""
    count_only: bool = False
    revision_min: int = 0
    revision_max: int = 0
    created_min: int = 0
    created_max: int = 0
    """Only items whose numbers are within these; 0: no limit."""
    bytes_max: int = PAGE_BYTES_MAX
    """Keys and values have at most so many bytes together, unless a single item is larger."""


class Changes(Struct, frozen=True, array_like=True, tag=11):
    """What was written to a range, from the revision `since` on."""

    key: bytes
    end: bytes
    since: int
    skipped: int = 0
    """From `Changed`."""
    goes_on: bool = False
    """The caller has followed the writes up to here. So he also gets what was compacted lately."""


class Put(Struct, frozen=True, array_like=True, tag=2):
    key: bytes
    value: bytes | None
    """None: leave it as it is."""
    lease: int | None = 0
    """None: leave it as it is."""
    previous: bool = False
    """Answer with what was there before."""


class Delete(Struct, frozen=True, array_like=True, tag=3):
    key: bytes
    end: bytes = b""
    previous: bool = False


class Compare(Struct, frozen=True, array_like=True):
    """Holds if it does so for each key of the range.

    An absent key has zeroes, and no value that could be compared.
    """

    key: bytes
    relation: Relation
    field: Field
    expected: int | bytes
    end: bytes = b""


class Transaction(Struct, frozen=True, array_like=True, tag=4):
    """All of `success` if each comparison holds, otherwise all of `failure`."""

    compare: list[Compare]
    success: list[Range | Put | Delete | Transaction]
    failure: list[Range | Put | Delete | Transaction] = []


class Grant(Struct, frozen=True, array_like=True, tag=5):
    """Make a lease. It ends after `ttl` seconds without a renewal, and its keys with it."""

    lease: int
    """Drawn by who asks, at random."""
    ttl: int


class Renew(Struct, frozen=True, array_like=True, tag=6):
    lease: int


class Revoke(Struct, frozen=True, array_like=True, tag=7):
    lease: int


class Compact(Struct, frozen=True, array_like=True, tag=8):
    """Forget what was replaced or deleted up to `revision`."""

    revision: int


class Keep(Struct, frozen=True, array_like=True, tag=9):
    """How much history the store keeps by itself; 0: no limit. It may be half of that at times."""

    revisions: int
    size_bytes: int


class Adopt(Struct, frozen=True, array_like=True, tag=12):
    """Take over what was written to another store, with its revisions; see `replog.kv.adoption`."""

    source: int
    """Which store it is; 0: this was all."""
    revision: int
    """Of the other store once `items` were written, and of this one from now on."""
    items: list[Item]
    """Newer than what is here, in the order of their revisions. A deletion has the version 0."""
    leases: list[tuple[int, int]] = []
    """Numbers and seconds of those that are missing here."""
    is_complete: bool = False
    """Nothing that was written in between is left out, so older revisions can be read."""
    has_all_leases: bool = False
    """`leases` are all there are. Those here get their seconds; others without keys end."""


class Alarm(Struct, frozen=True, array_like=True, tag=10):
    """Note that something is wrong, or is not any more.

    Meanwhile the memory of what is compacted is freed at once, and not half a minute later.
    """

    member: int
    kind: int
    is_on: bool


Operation = Range | Put | Delete | Transaction
Command = Operation | Grant | Renew | Revoke | Compact | Keep | Adopt | Alarm | AuthCommand


def check_key(key: bytes) -> bytes:
    """Raise `InvalidCommand` unless `key` may be one."""
    if not 1 <= len(key) <= KEY_BYTES_MAX:
        raise InvalidCommand(f"key of {len(key)} bytes; allowed are 1 to {KEY_BYTES_MAX}")
    return key


def end_of(prefix: bytes) -> bytes:
    """The `end` of the range of all keys that begin with `prefix`."""
    begin = prefix.rstrip(b"\xff")
    return begin[:-1] + bytes((begin[-1] + 1,)) if begin else TO_THE_END


def is_within(key: bytes, begin: bytes, end: bytes) -> bool:
    """Whether the range from `begin` to `end` has `key`."""
    if not end:
        return key == begin
    return key >= begin and (end == TO_THE_END or key < end)


def draw_lease() -> int:
    """A number for a new lease."""
    return secrets.randbelow(2**63 - 1) + 1


def only_reads(transaction: Transaction) -> bool:
    """Whether no branch writes, on any level."""
    nested = [transaction]
    for each in nested:
        for operation in (*each.success, *each.failure):
            if type(operation) is Transaction:
                nested.append(operation)
            elif type(operation) is not Range:
                return False
    return True


def is_too_deep(transaction: Transaction, depth: int = 1) -> bool:
    return depth > _NESTED_MAX or any(
        is_too_deep(each, depth + 1)
        for each in (*transaction.success, *transaction.failure)
        if type(each) is Transaction
    )
