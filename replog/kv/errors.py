"""Why the key-value store refuses what it understands. Nothing was changed then.

A proposal that is refused raises `CommandFailed`, whose `kind` is the name of one of these.
"""

from __future__ import annotations

from replog.errors import CallerError


class StoreRefusal(CallerError):
    """The store cannot do this. Look at its subclasses."""


class RevisionCompacted(StoreRefusal):
    """What was there at that revision is forgotten. Read anew, from the present."""

    def __init__(self, revision: int, compacted: int) -> None:
        super().__init__(f"revision {revision} is forgotten; the oldest one that is known is {compacted}")


class RevisionInFuture(StoreRefusal):
    """There is no such revision yet. Ask for one that an answer has named."""

    def __init__(self, revision: int, newest: int) -> None:
        super().__init__(f"revision {revision} is not there yet; the newest one is {newest}")


class LeaseUnknown(StoreRefusal):
    """The lease has ended, or there was never one. Ask for a new one."""

    def __init__(self, lease: int) -> None:
        super().__init__(f"lease {lease} has ended, or there was never one")


class LeaseExists(StoreRefusal):
    """There is a lease with this number. Draw another one."""

    def __init__(self, lease: int) -> None:
        super().__init__(f"there is a lease {lease} already")


class NotACopy(StoreRefusal):
    """What another store has written cannot be taken over. Do it with a new cluster."""


class KeyUnknown(StoreRefusal):
    """A put keeps the value or the lease of a key that is absent. Name both."""

    def __init__(self, key: bytes) -> None:
        super().__init__(f"key {key[:64]!r} is absent, so it has nothing to keep")


class KeyWrittenTwice(StoreRefusal):
    """A transaction writes a key twice. Leave one of them out."""

    def __init__(self, key: bytes) -> None:
        super().__init__(f"key {key[:64]!r} is written twice")


class AnswerTooLarge(StoreRefusal):
    """A command would answer with too many items. Read them by queries, in pages."""

    def __init__(self, limit: int) -> None:
        super().__init__(f"the answer would have more than {limit} bytes")


class TooManyOperations(StoreRefusal):
    """A transaction has too many parts. Make several of it."""

    def __init__(self, limit: int, parts: str = "operations or comparisons") -> None:
        self.limit, self.parts = limit, parts
        super().__init__(f"more than {limit} {parts} in a transaction")


class TooManyKeys(StoreRefusal):
    """The ranges of a transaction have too many keys together. Make several transactions of it."""

    def __init__(self, limit: int) -> None:
        super().__init__(f"several ranges in a transaction have more than {limit} keys together")
