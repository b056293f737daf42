"""Errors for well-formed requests that the key-value store rejects. The state is unchanged.

A rejected proposal raises `CommandFailed`, whose `kind` is the name of one of these classes.
"""

from __future__ import annotations

from replog.errors import CallerError


class StoreRefusal(CallerError):
    """Base class of the errors with which the store rejects a well-formed request."""


class RevisionCompacted(StoreRefusal):
    """The revision has been compacted. Read again at the current revision."""

    def __init__(self, revision: int, compacted: int) -> None:
        super().__init__(f"revision {revision} is forgotten; the oldest one that is known is {compacted}")


class RevisionInFuture(StoreRefusal):
    """The revision does not exist yet. Use one that the store has returned."""

    def __init__(self, revision: int, newest: int) -> None:
        super().__init__(f"revision {revision} is not there yet; the newest one is {newest}")


class LeaseUnknown(StoreRefusal):
    """The lease has expired, was revoked or never existed. Grant a new one."""

    def __init__(self, lease: int) -> None:
        super().__init__(f"lease {lease} has ended, or there was never one")


class LeaseExists(StoreRefusal):
    """A lease with this ID already exists. Choose another ID."""

    def __init__(self, lease: int) -> None:
        super().__init__(f"there is a lease {lease} already")


class NotACopy(StoreRefusal):
    """This store cannot import another store's keys and revisions. Use a new cluster."""


class KeyUnknown(StoreRefusal):
    """A put tried to keep the value or lease of an absent key. Specify both."""

    def __init__(self, key: bytes) -> None:
        super().__init__(f"key {key[:64]!r} is absent, so it has nothing to keep")


class KeyWrittenTwice(StoreRefusal):
    """A transaction writes the same key twice. Remove one of the writes."""

    def __init__(self, key: bytes) -> None:
        super().__init__(f"key {key[:64]!r} is written twice")


class AnswerTooLarge(StoreRefusal):
    """The result of a command would exceed the size limit. Read the items with paged queries."""

    def __init__(self, limit: int) -> None:
        super().__init__(f"the answer would have more than {limit} bytes")


class TooManyOperations(StoreRefusal):
    """A transaction has too many operations or comparisons. Split it."""

    def __init__(self, limit: int, parts: str = "operations or comparisons") -> None:
        self.limit, self.parts = limit, parts
        super().__init__(f"more than {limit} {parts} in a transaction")


class TooManyKeys(StoreRefusal):
    """The ranges of a transaction cover too many keys in total. Split the transaction."""

    def __init__(self, limit: int) -> None:
        super().__init__(f"several ranges in a transaction have more than {limit} keys together")
