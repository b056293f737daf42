"""Finds added fields and migrations that would give each node another value, before a deployment.

Each runs twice at the same `Moment`, the second time with distant clocks. Other sources of
randomness differ between two runs by themselves.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from replog.objects.encoding import records
from replog.objects.encoding.canonical import comparable
from replog.objects.encoding.conversion import within
from replog.objects.encoding.schema import differences, names_in
from replog.objects.encoding.shapes import RECORDS, Shape
from replog.objects.encoding.values import ValueCodec
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.import_defaults import is_computed_at_import
from replog.objects.evolution.lineage import ObjectLineage
from replog.objects.evolution.versions import Stored, Versions, name_of, object_of
from replog.objects.moments import REPLACEMENTS, Moment, at
from replog.objects.muting import muted_logging
from replog.system.shifted_clocks import DISTANT_SECONDS, shifted_clocks


def varying_defaults(code: Code, versions: Versions) -> Iterator[str]:
    """Yield a message for each added field whose default would differ between the nodes.

    Every node evaluates that default itself, to complete stored values and logged calls. With a
    factory such as `time.time`, each would get another value.
    """
    for lineage in code.lineages.values():
        stored = versions.stored(lineage.names)
        if stored is None or stored.state is None or (generation := lineage.at(stored.version)) is None:
            continue
        codecs = list[ValueCodec](generation.hosted.state.codecs.values())
        yield from _varying_fields(stored.state, generation.schema.state, stored.name, codecs)
        for tag, _ in versions.commands():
            if object_of(tag) in lineage.names and tag in versions.parameters and (it := generation.reader(tag)):
                old = versions.parameters[tag]
                yield from _varying_fields(old, it.schema.parameters, f"{name_of(tag)}()", it.method.codecs)


def _varying_fields(old: Shape, new: Shape, path: str, codecs: list[ValueCodec]) -> Iterator[str]:
    added = [each.path for each in differences(old, new, path) if each.kind == "added"]
    unchanged = [set(names_in(each)) for each in within(old) if each[0] in RECORDS]
    for cls in {cls for codec in codecs for cls in codec.model.classes if added and records.is_record(cls)}:
        fields = records.fields_of(cls)
        if {field.encoded_name for field in fields} in unchanged:
            continue
        for field in fields:
            where = next((each for each in added if each.endswith(f".{field.encoded_name}")), None)
            default = records.defaults_of(cls).get(field.name)
            if where and default and default.factory and _varies(default.factory):
                yield f"the default of the added field {where} would differ between the nodes. {REPLACEMENTS}"
            elif where and default and is_computed_at_import(cls, field.name):
                yield (
                    f"the default of the added field {where} is computed when its module is imported, so it would"
                    " differ between the nodes. Use a constant, or a default_factory such as replog.now or replog.uuid4"
                )


def varying_migrations(code: Code, versions: Versions) -> Iterator[str]:
    """Yield a message for each pending migration that gives another state each time it runs.

    Such a migration would make the nodes diverge. `code` must hold the state that `versions`
    describes.
    """
    for name, lineage in code.lineages.items():
        stored = versions.stored(lineage.names)
        is_due = versions.is_added(lineage.names) if stored is None else stored.version < lineage.newest.schema.version
        if is_due and _varies(partial(_migrated, lineage, stored, versions.rules.keeps_ints)):
            yield f"the migration of {name} gives another state each time that it runs. {REPLACEMENTS}"


def _migrated(lineage: ObjectLineage, stored: Stored | None, keeps_ints: bool) -> dict[str, Any]:
    newest = lineage.newest.schema.version
    if stored is None:
        generation, attributes = lineage.from_start(lineage.start_version(), newest)
    else:
        generation, attributes = lineage.migrated(stored, newest, keeps_ints=keeps_ints)
    return generation.hosted.state.decode(attributes)


def _varies(make: Callable[[], object]) -> bool:
    moment = Moment.local()
    with suppress(Exception), muted_logging:  # a factory may need arguments, and a failed migration is reported anyway
        with at(moment):
            first = comparable(make())
        with at(moment), shifted_clocks(lambda: DISTANT_SECONDS):
            return comparable(make()) != first
    return False
