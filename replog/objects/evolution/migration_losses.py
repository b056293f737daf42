"""Finds the stored attributes that a migration from a previous class leaves behind.

Suppose that a release replaces the class `Shop`, which has `orders` and `coupons`, and that its
migration fills the new class from `old.orders` alone. The coupons would vanish without an error, so
the check before an upgrade reports `Shop.coupons`.

To find such an attribute, the migrations run twice: on the stored state, and on that state with the
attribute reset to its initial value. If both runs give the same result, nothing of the stored value
has reached the new class. A record of attribute accesses would be cheaper, but it would miss a
migration that uses `vars(old)`, or that reads the attribute from another object.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from replog.objects.encoding.canonical import comparable
from replog.objects.encoding.schema import accepts, current_name
from replog.objects.encoding.shapes import field_shapes
from replog.objects.evolution.compatibility import Code
from replog.objects.evolution.lineage import Generation
from replog.objects.evolution.versions import Versions
from replog.objects.moments import Moment, at
from replog.objects.muting import muted_logging
from replog.objects.replicated import set_state


def lost_attributes(code: Code, versions: Versions) -> list[str]:
    """Return the path of each attribute whose value has no effect on the migrated state.

    `code` must hold the state that `versions` describes, and belong to no running node.
    """
    moment = Moment.local()  # shared, so that the time and random values are equal in all runs
    expected = None  # the result for the stored state, computed when it is first needed
    lost: list[str] = []
    for name, lineage in code.lineages.items():
        old = lineage.active
        instance = old.hosted.instance
        state = vars(instance)
        for attribute in _not_copied(old, lineage.newest):
            initial = old.initial[attribute]
            if not initial.is_replaced_by(state[attribute]):
                continue  # the attribute still has its initial value, so there is nothing to lose
            # A migration that raises without the value has used it, so the value is not lost. If it
            # also raises with the value, another part of the upgrade check reports that.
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
    """Yield the attributes of the class `old` that cannot pass to the class `new` unchanged.

    The new class either lacks such an attribute, or gives it a type that refuses the old values.
    """
    if old is new:
        return  # the newest class holds the state already
    for name, shape in field_shapes(old.state).items():
        successor = new.shapes.get(current_name(new.schema.state, name))
        if successor is None or not accepts(successor, shape):
            yield name


def _migrated(code: Code, versions: Versions, moment: Moment) -> dict[str, bytes]:
    """Run the pending migrations on copies, and return each result in a comparable form."""
    states = {}
    for name, lineage in code.lineages.items():
        stored, newest = versions.stored(lineage.names), lineage.newest.schema.version
        if stored is not None and stored.version < newest:
            with muted_logging, at(moment):
                generation, attributes = lineage.migrated(stored, newest, keeps_ints=versions.rules.keeps_ints)
                states[name] = comparable(generation.hosted.state.decode(attributes))
    return states
