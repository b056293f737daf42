"""What a cluster remembers of the application's earlier releases, from cluster version 16 on.

A schema shows what is stored now. It does not show that an attribute which the code adds was
deleted before, or which of two branches' migrations has led to the state's version. Each leader
announces those facts about its own code, and `replog.objects.evolution.mistakes` judges later code
by them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from replog.objects.encoding.schema import Schema, places
from replog.objects.encoding.shapes import Shape
from replog.objects.evolution.renames import Renames, synonyms

_STEP: Final = re.compile(r"\[\]|[^.\[]+")


class KnownMigration(msgspec.Struct, array_like=True):
    """A migration that has run, or that a cluster or an object has skipped by starting after it."""

    names: list[str]
    """The names that its method has had."""
    digest: str
    """Identifies the body that has run; empty if the source was not available."""


KnownMigrations = dict[str, dict[int, KnownMigration]]
"""By the name of the object, and the version that the migration leads to."""


def with_migrations(known: KnownMigrations, news: KnownMigrations, versions: Mapping[str, int]) -> KnownMigrations:
    """Add those of `news` that lie at or before their object's version in `versions`."""
    found = {name: dict(each) for name, each in known.items()}
    for name, migrations in news.items():
        for version, each in migrations.items():
            if version <= versions.get(name, 1):
                earlier = found.setdefault(name, {}).get(version, each)
                found[name][version] = KnownMigration(sorted({*earlier.names, *each.names}), each.digest)
    return found


def declared_removals(schema: Schema) -> Iterator[str]:
    """Yield the path of each object, attribute and field that `schema` declares as removed."""
    yield from schema.removed
    for name, each in schema.objects.items():
        for path, shape in places(each.state, name):
            yield from (f"{path}.{removed}" for removed in shape[1].get("removed", ()))


def absent(paths: Iterable[str], states: Mapping[str, Shape], renames: Renames) -> list[str]:
    """Return those of `paths` that `states` have under none of their names."""
    if not (wanted := sorted(set(paths))):
        return []
    present = {path for name, state in states.items() for path, _ in places(state, name)}
    return [each for each in wanted if present.isdisjoint(spellings(each, renames))]


def steps_of(path: str) -> list[str]:
    """`["Shop", "orders", "[]", "tax"]` for `Shop.orders[].tax`."""
    return _STEP.findall(path)


def spellings(path: str, renames: Renames) -> list[str]:
    """Return `path` with each combination of the names that its parts have had."""
    found = [""]
    for step in steps_of(path):
        if step == "[]":
            found = [f"{owner}[]" for owner in found]
        else:
            names = synonyms(renames, found, step)
            found = [f"{owner}.{name}" if owner else name for owner in found for name in names]
    return found
