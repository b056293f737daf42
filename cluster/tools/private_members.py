"""Reports each use of a private name of one package of replog in another package.

    python cluster/tools/private_members.py

Ruff's rule SLF001 would also forbid that between the modules of one package. A member counts as
a package's own if the package defines that name. Names that begin with `_replog` are shared among
the packages: they belong to classes that applications see, and are only hidden from those.
"""

from __future__ import annotations

import ast
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_OF_NAMED_TUPLES: Final = frozenset({"_asdict", "_fields", "_make", "_replace"})


def violations(root: Path) -> list[str]:
    """Return a message for each forbidden use in the packages below `root`."""
    trees = {path: ast.parse(path.read_bytes()) for path in sorted(root.rglob("*.py")) if "_pb2" not in path.name}
    packages = {path: path.relative_to(root).parts[0].removesuffix(".py") for path in trees}
    owners = defaultdict[str, set[str]](set)
    for path, tree in trees.items():
        for name in _definitions(tree):
            owners[name].add(packages[path])
    return [
        f"{path}:{line}: {name} is private to {' and '.join(sorted(found))}"
        for path, tree in trees.items()
        for line, name, package in _uses(tree, root.name)
        if _is_private(name) and (found := {package} if package else owners[name]) and packages[path] not in found
    ]


def _is_private(name: str) -> bool:
    return name.startswith("_") and not name.startswith(("__", "_replog")) and name not in _OF_NAMED_TUPLES


def _definitions(tree: ast.Module) -> Iterator[str]:
    for node in ast.walk(tree):
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name) | ast.Name(name, ast.Store()):
                yield name
            case ast.Attribute(ast.Name("self" | "cls"), name, ast.Store()):
                yield name


def _uses(tree: ast.Module, library: str) -> Iterator[tuple[int, str, str | None]]:
    """Yield the line and the name of each member or import, and an import's package."""
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(ast.Name("self" | "cls") | ast.Call(ast.Name("super"))):
                pass  # a subclass may use what it inherits
            case ast.Attribute(attr=name):
                yield node.lineno, name, None
            case ast.ImportFrom(str(module), names) if module.startswith(f"{library}."):
                yield from ((node.lineno, each.name, module.split(".")[1]) for each in names)


if __name__ == "__main__":
    sys.exit("\n".join(violations(Path(__file__).parents[2] / "replog")) or 0)
