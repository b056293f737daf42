"""The snapshot of a node's objects.

Format 3 holds a recorded schema, and is written once cluster version 4 has recorded one. The state
is stored in that schema, whichever version of the application wrote it
(`replog.objects.evolution.lineage`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import BinaryIO, Final

import msgspec

from replog.errors import FormatUnknown, IncompatibleSchema, SnapshotCorrupt
from replog.objects.calls import encode
from replog.objects.capture import Capture
from replog.objects.encoding.canonical import round_trips
from replog.objects.encoding.conversion import always, never
from replog.objects.encoding.scalars import REGISTERED
from replog.objects.encoding.schema import current_name, differences
from replog.objects.encoding.shapes import field_shapes
from replog.objects.encoding.slicing import let_others_run
from replog.objects.encoding.tags import untagged
from replog.objects.evolution import remedies
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.versions import Versions
from replog.objects.execution.effects import IndirectRecord
from replog.objects.moments import LoggedClock
from replog.objects.state import Attributes
from replog.statemachine.digests import finish

FORMAT: Final = 3
_WITHOUT_SCHEMA: Final = 2


class Snapshot(msgspec.Struct, omit_defaults=True):
    format: int
    versions: Versions
    objects: dict[str, dict[str, msgspec.Raw]]
    checked: dict[str, int] = {}
    """How many calls of each command were checked."""
    discarded: list[str] = []
    """The objects and fields that the cluster still has, but that the writer's code has removed."""
    clock: LoggedClock | None = None
    """From cluster version 10 on."""
    indirect: list[IndirectRecord] = []
    """From cluster version 17 on: the recent changes that one object has made to another."""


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


def decode_snapshot(body: bytes) -> Snapshot:
    """Raises `SnapshotCorrupt` or `FormatUnknown`."""
    check_format(body)
    try:
        found = msgspec.msgpack.decode(body, type=Snapshot)
    except msgspec.DecodeError as error:
        raise SnapshotCorrupt(f"not a snapshot of replicated objects: {error}") from error
    if found.format < _WITHOUT_SCHEMA:
        raise SnapshotCorrupt(f"the snapshot of the objects has format {found.format}, this replog reads {FORMAT}")
    return found


def prepare_restore(code: Code, found: Snapshot) -> list[Callable[[], None]]:
    """Decode all objects; return the functions that install them. Raises `IncompatibleSchema`."""
    versions = found.versions
    problems = code.refusals(versions)
    for name in found.objects.keys() - code.by_any_name.keys() - set(code.schema.removed):
        # An object that only upgraded members have is still unused.
        if versions.stored([name]) is not None or name not in versions.objects():
            problems.append(remedies.missing_object(name))
    if not problems:
        problems += (
            f"the snapshot lacks {path}, because a newer version of the application has removed it; start that version"
            for path in sorted(set(found.discarded) - set(discarded(code, versions)))
        )
    if problems:
        raise code.refusal(problems, versions)
    installs, keeps = [], always if versions.rules.keeps_ints else None
    for lineage in code.lineages.values():
        stored = versions.stored(lineage.names)
        generation = lineage.holding(stored)
        first, *others = [name for name in lineage.names if name in found.objects] or [""]
        if others:
            problems.append(f"{first} and {others[0]} are both stored, so one is not a former name of the other")
        try:
            attributes = generation.upgraded(found.objects.get(first, {}), stored.state if stored else None, keeps)
            is_older = stored is None or stored.state != generation.state
            installs.append(lineage.replace(generation, attributes, is_older=is_older))
        except IncompatibleSchema as error:
            members = code.missing_members(versions) if "enum value" in str(error) else []
            problems += [str(error.__cause__), *members] if members else error.problems
    if problems:
        raise IncompatibleSchema(problems)
    return installs


def changed_by_loading(code: Code, found: Snapshot) -> Iterator[str]:
    """Yield the attributes that a registered type has not restored from `found` as they were."""
    for lineage in code.lineages.values():
        stored, active = found.versions.stored(lineage.names), lineage.active
        if stored is None or stored.state is None:
            continue
        for name, shape in field_shapes(stored.state).items():
            now, raw = current_name(active.schema.state, name), found.objects.get(stored.name, {}).get(name)
            codec = active.hosted.state.codecs.get(now)
            if raw is None or codec is None or codec.model.classes.isdisjoint(REGISTERED):
                continue
            if all(each.kind in ("added", "renamed") for each in differences(shape, active.shapes[now], "")):
                value = msgspec.Raw(codec.store(vars(active.hosted.instance)[now]).data)
                again = active.downgraded({now: value}, stored.state)[name]
                if again != raw and not round_trips(untagged(again), untagged(raw)):
                    yield f"{stored.name}.{name}"


def discarded(code: Code, versions: Versions) -> Iterator[str]:
    """The objects and fields that the cluster still has, but that `code` has removed."""
    yield from (name for name in code.schema.removed if versions.stored([name]) is not None)
    for lineage in code.lineages.values():
        stored = versions.stored(lineage.names)
        if stored is not None and stored.state is not None:
            found = differences(stored.state, lineage.holding(stored).schema.state, stored.name)
            yield from (each.path for each in found if each.kind == "removed")


class Writer:
    """Captures the state immediately, and writes it after verifying that it can be restored."""

    def __init__(
        self,
        code: Code,
        versions: Versions,
        checked: dict[str, int],
        clock: LoggedClock | None,
        indirect: list[IndirectRecord],
    ) -> None:
        """Raises `TypeError`, which names the attribute that cannot be encoded."""
        self._code = code
        self._versions = versions.copy()
        self._checked = dict(checked)
        self._clock, self._indirect = clock, indirect
        self.captures = {each.active: Capture(each.active.hosted, is_surveyed=True) for each in code.lineages.values()}
        self._names = [each.names for each in code.lineages.values()]

    def write(self, sink: BinaryIO) -> None:
        """Raises `SnapshotCorrupt` or `TypeError` if the snapshot would restore a different state.

        The log is not compacted in that case, so nothing is lost.
        """
        versions, keeps = self._versions, never if self._versions.rules.keeps_ints else None
        objects: dict[str, Attributes] = {}
        for names, (generation, capture) in zip(self._names, self.captures.items(), strict=True):
            for _ in capture.encode():
                let_others_run()
            generation.hosted.state.check_snapshot(capture.survey, encoded := finish(capture.encode()))
            attributes = encoded.attributes
            stored = versions.stored(names)
            if stored is not None:
                objects[stored.name] = generation.downgraded(attributes, stored.state, keeps)
            elif not versions.schemas:
                objects[names[0]] = attributes
        layout = FORMAT if versions.schemas else _WITHOUT_SCHEMA
        plain = {name: dict(attributes) for name, attributes in objects.items()}
        lost = list(discarded(self._code, versions))
        sink.write(encode(Snapshot(layout, versions, plain, self._checked, lost, self._clock, self._indirect)))
