"""Checks whether an application can replay a log, before it applies any of it.

This comes before the node joins its cluster, so that the previous version can still start.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from replog.errors import IncompatibleSchema
from replog.replica.application import Application
from replog.replica.log.entries import EntrySource
from replog.replica.sessions.code import CODE_SWITCH, CodeSwitch
from replog.replica.sessions.format import VERSIONS
from replog.statemachine.object_hooks import ObjectHooks
from replog.storage.codec import decode_cluster_version, decode_code_version
from replog.types import EntryKind, Index, NodeId

_READ_BYTES: Final = 1 << 20


def preview_log(machine: ObjectHooks, log: EntrySource, first: Index, last: Index) -> None:
    """Raise `ApplicationOutdated` if `machine` could not replay these entries."""

    def commands(low: Index, high: Index | None) -> Iterator[bytes]:
        return (payload for _, payload in _entries(log, EntryKind.COMMAND, max(first, low), high or last))

    machine.preview(_announcements(log, first, last), commands)


def check_start(application: Application, node: NodeId, log: EntrySource, first: Index, last: Index) -> None:
    """As `preview_log`, but let a node pass that will keep voting while it cannot apply entries."""
    machine = application.versioned
    assert machine is not None
    try:
        if application.loader.view is not None:
            raise application.loader.view.refusal
        preview_log(machine, log, first, last)
    except IncompatibleSchema:
        in_force = {application.sessions.code.version}
        for index, payload in _entries(log, EntryKind.SYSTEM, first, last):
            if payload.startswith(CODE_SWITCH):
                in_force.add(CodeSwitch.decode(payload).version)
            elif decode_cluster_version(payload, f"log entry {index}"):
                in_force.add(decode_code_version(payload))
        has_other_code = not all(map(application.code.identity.matches, in_force - {""}))
        if not machine._replog_may_suspend(node, _announcements(log, first, last), has_other_code=has_other_code):
            raise


def _announcements(log: EntrySource, first: Index, last: Index) -> list[tuple[Index, bytes]]:
    system = _entries(log, EntryKind.SYSTEM, first, last)
    return [(index, each[len(VERSIONS) :]) for index, each in system if each.startswith(VERSIONS)]


def _entries(log: EntrySource, kind: int, first: Index, last: Index) -> Iterator[tuple[Index, bytes]]:
    for frames in log.fetch(first, last, _READ_BYTES):
        for at, each in enumerate(frames.kinds) if kind in frames.kinds else ():
            if each == kind and first <= frames.first_index + at <= last:
                yield frames.first_index + at, frames.payloads[at]
