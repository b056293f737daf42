"""Gives an unchanged earlier release the declarations that it needs after a later one.

A rename loses nothing, so the code acts as if it declared the opposite one. A removal does lose
data, so the operator must name it in `NodeConfig.discard`. Both become part of the schema that the
node advertises, and are therefore settled while it starts.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Protocol

from replog.objects.encoding.schema import FALLBACK, Schema, counterpart, current_name, members, names_in, places, split
from replog.objects.encoding.shapes import RECORDS, Shape
from replog.objects.evolution.lineage import Generation, ObjectLineage
from replog.objects.evolution.renames import Renames, synonyms, with_declared
from replog.objects.evolution.versions import Versions


class Code(Protocol):
    """The parts of `replog.objects.evolution.compatibility.Code` that get the declarations."""

    schema: Schema
    by_any_name: dict[str, ObjectLineage]
    discard: dict[str, str]


def declare_discarded(code: Code) -> None:
    """Act as if `code` had `replog.removed` for each discarded path that it does not have."""
    objects = {each for each in code.discard if each.isidentifier() and each not in code.by_any_name}
    code.schema.removed = sorted({*code.schema.removed, *objects})
    for name, lineage in code.by_any_name.items() if code.discard else ():
        for generation in lineage.generations:
            for path, shape in places(generation.schema.state, name, with_former=True):
                if shape[0] in RECORDS:
                    named = {field for owner, _, field in (it.rpartition(".") for it in code.discard) if owner == path}
                    if lacking := named.difference(names_in(shape)):
                        shape[1]["removed"] = sorted({*shape[1].get("removed", ()), *lacking})
                elif (member := code.discard.get(path, "")) in (choices := generation.choices(shape)):
                    shape[1][FALLBACK] = choices[member]


def undo_renames(code: Code, versions: Versions) -> None:
    """Declare a rename for each stored name that `code` has only under an earlier name."""
    if not (known := with_declared(versions.renames, versions.schemas.values())):
        return
    for name in versions.recorded:
        owners = synonyms(known, [""], name)
        lineage = next((code.by_any_name[each] for each in owners if each in code.by_any_name), None)
        if lineage is None or (name in code.schema.removed and name not in code.discard):
            continue
        if name not in lineage.names:
            if not versions.recorded.keys().isdisjoint(lineage.names):
                continue
            lineage.names, code.by_any_name[name] = (*lineage.names, name), lineage
            code.schema.removed = [each for each in code.schema.removed if each != name]
            for each in lineage.generations:
                each.schema.former.append(name)
        if (generation := lineage.at(versions.state_versions[name])) is not None:
            _undo_in(versions.recorded[name].state, generation.schema.state, owners, known, code.discard)
            _undo_in_commands(generation, versions, owners, known)
    declare_discarded(code)


def _undo_in_commands(generation: Generation, versions: Versions, owners: list[str], known: Renames) -> None:
    schema = generation.schema
    for tag, _ in versions.commands():
        owner, name = split(tag)
        names = synonyms(known, [f"{each}()" for each in owners], name)
        if owner not in owners or name in schema.removed or (own := _first(map(schema.method_name, names))) is None:
            continue
        if schema.method_name(name) is None:
            schema.methods[own].former.append(name)
        if tag in versions.parameters and (reader := generation.reader(tag)) is not None:
            paths = [f"{each}.{method}()" for each in owners for method in names]
            for parameters in (schema.methods[own].parameters, reader.schema.parameters):
                _undo_in(versions.parameters[tag], parameters, paths, known, ())
            reader.declarations_changed()


def _undo_in(stored: Shape, own: Shape, paths: list[str], known: Renames, discard: Collection[str]) -> None:
    """`paths` has every path that this place has had, the stored one first."""
    for old in members(stored):
        new = counterpart(old, own)
        if new is None or not {old[0], new[0]}.isdisjoint(("Literal", "Same")):
            continue
        if old[0] not in RECORDS:
            for part, own_part in zip(old[2:], new[2:], strict=True):
                _undo_in(part, own_part, [f"{each}[]" for each in paths], known, discard)
            continue
        fields = {name: shape for name, _, shape in new[2:]}
        for name, _, shape in old[2:]:
            names = synonyms(known, paths, name)
            vacant = fields.keys() - {current_name(new, each) for each in names_in(old)}
            is_removed = name in new[1].get("removed", ()) and f"{paths[0]}.{name}" not in discard
            target = _first(it for each in names if (it := current_name(new, each)) in vacant)
            if target is not None and current_name(new, name) not in fields and not is_removed:
                new[1].setdefault("renamed", {})[name] = target
            if (now := current_name(new, name)) in fields:
                _undo_in(shape, fields[now], [f"{path}.{each}" for path in paths for each in names], known, discard)


def _first(names: Iterable[str | None]) -> str | None:
    return next(filter(None, names), None)
