"""Shows the snapshot of a newer release to a member that still awaits its upgrade.

Such a member is suspended, but its program may read the objects directly. They then hold a *view*:
the state under this code's names, without what the release has added. No command runs on a view,
and it is never stored, so the member's disk keeps the whole snapshot.
"""

from __future__ import annotations

import msgspec

from replog.errors import IncompatibleSchema
from replog.objects.calls import encode
from replog.objects.encoding.conversion import downgrader, fields_in, never
from replog.objects.encoding.schema import ObjectSchema, bare
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.lineage import ObjectLineage
from replog.objects.evolution.versions import RecordedState, Versions
from replog.objects.state import Attributes


def install_view(code: Code, versions: Versions, objects: dict[str, Attributes]) -> bool:
    """Replace the objects by a view. Return False, and change nothing, if `code` can hold none."""
    installs = []
    for lineage in code.lineages.values():
        if (found := _recorded(versions, lineage)) is None:
            continue
        name, newer = found
        generation = lineage.at(newer.version) or lineage.newest
        convert = downgrader(newer.state, generation.state, never, tags_mistyped=True)
        try:
            attributes = fields_in(convert(msgspec.Raw(encode(objects[name]))))
            installs.append(lineage.replace(generation, attributes, is_older=True))
        except (IncompatibleSchema, KeyError, ValueError):  # the release has removed what this code requires
            return False
    for install in installs:
        install()
    return True


def versions_of_view(code: Code, versions: Versions) -> Versions:
    """Return `versions` with the states that the objects hold in place of the recorded ones."""
    active = {name: each.active for name, each in code.lineages.items()}
    return msgspec.structs.replace(
        versions,
        recorded={name: RecordedState(each.state, {}) for name, each in active.items()},
        state_versions={name: each.schema.version for name, each in active.items()},
    )


def _recorded(versions: Versions, lineage: ObjectLineage) -> tuple[str, ObjectSchema] | None:
    """Return the object's recorded name and state, with the renames that a member declares."""
    schemas = versions.schemas.values()
    renamed = [name for each in schemas if (name := each.object_name(lineage.names[0]))]
    stored = versions.stored([*lineage.names, *renamed])
    if stored is None or stored.state is None:
        return None
    declared = (each.objects[stored.name].state for each in schemas if stored.name in each.objects)
    state = next((each for each in declared if bare(each) == stored.state), stored.state)
    return stored.name, ObjectSchema(stored.version, state, {}, {})
