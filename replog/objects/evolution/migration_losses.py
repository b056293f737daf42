"""Finds the stored attributes that a migration from a previous class leaves behind.

The migrations run once more for each attribute that is not copied, with that attribute at its
initial value. If they give the same state, nothing of the stored value has reached the new class.
Unlike a record of attribute accesses, this also follows `vars(old)` and other objects' migrations.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from replog.objects.encoding.canonical import comparable
from replog.objects.encoding.schema import accepts, current_name
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.lineage import Generation
from replog.objects.evolution.versions import Versions
from replog.objects.moments import Moment, at
from replog.objects.replicated import set_state
from replog.objects.rollback.muting import muted_logging


def lost_attributes(code: Code, versions: Versions) -> list[str]:
    """Return the path of each attribute whose value has no effect on the migrated state.

    `code` must hold the state that `versions` describes, and belong to no running node.
    """
    moment, expected = Moment.local(), None
    lost: list[str] = []
    for name, lineage in code.lineages.items():
        old = lineage.active
        state = vars(instance := old.hosted.instance)
        for attribute in _not_copied(old, lineage.newest):
            initial = old.initial[attribute]
            if not initial.is_replaced_by(state[attribute]):
                continue
            # A migration that fails without the value has used it. Other failures are findings.
            with suppress(Exception):
                expected = expected or _migrated(code, versions, moment)
                set_state(instance, state | {attribute: initial.new_value()})
                try:
                    if _migrated(code, versions, moment) == expected:
                        lost.append(f"{name}.{attribute}")
                finally:
                    set_state(instance, state)
    return lost


def _not_copied(old: Generation, new: Generation) -> Iterator[str]:
    for name, _, shape in old.state[2:] if old is not new else ():
        successor = new.shapes.get(current_name(new.schema.state, name))
        if successor is None or not accepts(successor, shape):
            yield name


def _migrated(code: Code, versions: Versions, moment: Moment) -> dict[str, bytes]:
    """Return the state of each object that has pending migrations, after it has run them."""
    states = {}
    for name, lineage in code.lineages.items():
        stored, newest = versions.stored(lineage.names), lineage.newest.schema.version
        if stored is not None and stored.version < newest:
            with muted_logging, at(moment):
                generation, attributes = lineage.migrated(stored, newest, keeps_ints=versions.keeps_ints)
                states[name] = comparable(generation.hosted.state.decode(attributes))
    return states
