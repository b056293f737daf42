"""Finds the renames that a release declares, and keeps them for the releases before it."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from replog.objects.encoding.schema import Schema, places

Renames = dict[str, list[tuple[str, str]]]
"""The pairs of names that have stood for one thing, by the path of its owner.

The owner of objects is the empty path. The methods of `Shop` belong to `Shop()`, and the
parameters of one to `Shop.order()`.
"""


def with_declared(known: Renames, schemas: Iterable[Schema]) -> Renames:
    """Return `known` together with the renames in `schemas`."""
    found = dict(known)
    for owner, old, new in (each for schema in schemas for each in _declared(schema)):
        found[owner] = sorted({*found.get(owner, ()), (min(old, new), max(old, new))})
    return found


def _declared(schema: Schema) -> Iterator[tuple[str, str, str]]:
    for name, each in schema.objects.items():
        yield from (("", old, name) for old in each.former)
        roots = {name: each.state}
        for method, signature in each.methods.items():
            yield from ((f"{name}()", old, method) for old in signature.former)
            roots[f"{name}.{method}()"] = signature.parameters
        for path, shape in (place for root, whole in roots.items() for place in places(whole, root)):
            yield from ((path, old, new) for old, new in shape[1].get("renamed", {}).items())


def synonyms(known: Renames, owners: Collection[str], name: str) -> list[str]:
    """Return `name`, and all names that it has had under any of its owner's paths."""
    pairs, found = [pair for owner in owners for pair in known.get(owner, ())], [name]
    for each in found:
        found += sorted({other for pair in pairs if each in pair for other in pair}.difference(found))
    return found
