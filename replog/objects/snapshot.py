"""The snapshot of a node's objects."""

from __future__ import annotations

from collections.abc import Mapping
from typing import BinaryIO, Final

import msgspec

from replog.errors import FormatUnknown
from replog.objects.hosted import Hosted
from replog.objects.survey import Survey
from replog.objects.versions import Versions

FORMAT: Final = 2


class Snapshot(msgspec.Struct):
    format: int
    versions: Versions
    objects: dict[str, dict[str, msgspec.Raw]]
    checked: dict[str, int] = {}
    """How many calls of each command were checked."""


class _AnySnapshot(msgspec.Struct):
    """What the snapshots of all releases have in common."""

    format: int


def check_format(body: bytes) -> None:
    """Raise `FormatUnknown` if a newer release wrote `body`."""
    try:
        found = msgspec.msgpack.decode(body, type=_AnySnapshot).format
    except (msgspec.DecodeError, RecursionError):
        return
    if found > FORMAT:
        raise FormatUnknown("snapshot", found, FORMAT, "object snapshot format")


class Writer:
    """Writes a snapshot after verifying that it can be restored."""

    def __init__(
        self,
        hosted: Mapping[str, Hosted],
        surveys: Mapping[str, Survey],
        objects: Mapping[str, Mapping[str, msgspec.Raw]],
        body: bytes,
    ) -> None:
        self._hosted = hosted
        self._surveys = surveys
        self._objects = objects
        self._body = body

    def write(self, sink: BinaryIO) -> None:
        """Raises `SnapshotDamaged` or `TypeError` if the snapshot would restore a different state.

        The log is not compacted in that case, so nothing is lost.
        """
        for name, each in self._hosted.items():
            each.state.check_restored(self._surveys[name], self._objects[name])
        sink.write(self._body)
