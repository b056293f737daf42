"""Errors of the event log (`replog.events`)."""

from __future__ import annotations

from replog.errors.root import ReplogError


class VersionConflict(ReplogError):
    """An append expected `stream` at the version `expected`, but it is at `actual`.

    Nothing was stored. Read the newer records of the stream, and decide again.
    """

    def __init__(self, stream: str, expected: int, actual: int) -> None:
        self.stream, self.expected, self.actual = stream, expected, actual
        super().__init__(
            f"version conflict: stream {stream!r} is at version {actual}, not {expected}; nothing was stored"
        )


class IdConflict(ReplogError):
    """A record's id is already used in its stream, for other data at `position`.

    Nothing was stored. `index` says which record of the batch it is. A repeat must have the same
    data, so create timestamps and random values once, together with the id.
    """

    def __init__(self, index: int, position: int) -> None:
        self.index, self.position = index, position
        super().__init__(
            f"id conflict: record {index} of the append repeats an id with other data "
            f"(the first use has, or would have had, position {position}); nothing was stored"
        )


class AlreadyCommitted(ReplogError):
    """The `consumer` has already committed the record at `position`, or a later one.

    The records that came with this commit were not stored, since they would be a second output for
    one input. Pass all outputs of a record to one commit.
    """

    def __init__(self, consumer: str, position: int) -> None:
        self.consumer, self.position = consumer, position
        super().__init__(f"consumer {consumer!r} has already committed position {position}; nothing was stored")


class RecordsRemoved(ReplogError):
    """Retention has removed records that the reader has not seen.

    The log now begins at `first_position`. For a read of one stream, `first_version` is the version
    at which that stream now begins; otherwise it is `None`. To accept the loss, read from there,
    or call `reset_consumer` with `keep_commits=True` for a named consumer.
    """

    def __init__(self, first_position: int, first_version: int | None = None) -> None:
        self.first_position, self.first_version = first_position, first_version
        stream = "" if first_version is None else f", and the stream at version {first_version}"
        super().__init__(
            f"retention has removed the next record: the log now begins at position {first_position}{stream}"
        )


class PositionUnknown(ReplogError):
    """A cursor, position or version is not from this event log.

    A number may simply lie beyond the end, or its record be deleted.
    Otherwise, if it was valid earlier, the cluster was recreated or
    restored to an earlier point, or it is another cluster. Then rebuild what you derived from the
    records, by reading from the beginning.
    """

    def __init__(self, what: str) -> None:
        self.what = what
        hint = "; if it was valid earlier, this is another cluster, or a recreated or restored one"
        super().__init__(what if what.endswith("deleted") else what + hint)
