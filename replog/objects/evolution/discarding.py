"""Applies `NodeConfig.discard`, with which unchanged code can declare a removal."""

from __future__ import annotations

from collections.abc import Collection

from replog.objects.encoding.schema import members, names_in
from replog.objects.encoding.shapes import RECORDS, Shape
from replog.objects.evolution.compatibility import Code


def declare_removed(code: Code, paths: Collection[str]) -> None:
    """Act as if `code` had `replog.removed` for each of the `paths` that it does not have."""
    objects = {each for each in paths if each.isidentifier() and each not in code.by_any_name}
    code.schema.removed = sorted({*code.schema.removed, *objects})
    for name, lineage in code.by_any_name.items():
        for generation in lineage.generations:
            _declare(generation.schema.state, name, paths)


def _declare(shape: Shape, path: str, paths: Collection[str]) -> None:
    """Walk `shape`, whose parts have the paths that `schema.differences` gives them."""
    for each in members(shape):
        word, limits, *parts = each
        if word in RECORDS:
            named = {name for owner, _, name in (one.rpartition(".") for one in paths) if owner == path}
            if lacking := named - set(names_in(each)):
                limits["removed"] = sorted({*limits.get("removed", ()), *lacking})
            for name, _, field in parts:
                _declare(field, f"{path}.{name}", paths)
        elif word not in ("Literal", "Same"):
            for part in parts:
                _declare(part, f"{path}[]", paths)
