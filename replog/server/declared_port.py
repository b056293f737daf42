"""Finds a service with a port (`HasPort`) in an application's source, without importing it.

The application's dependencies may exist only in its image.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import resolve_name
from pathlib import Path

from replog.server.services import source_of
from replog.server.state_machine import module_names


def declared_port(app: str) -> int | None:
    """Return the `default_port`, 0 if it is no literal, or None without such a service."""
    pending = module_names(app)
    packages, seen = {each.partition(".")[0] for each in pending}, set[str]()
    while pending:
        module = pending.pop()
        package = module.partition(".")[0]
        if module in seen or package == "replog" or (source := source_of(module)) is None:
            continue
        seen.add(module)
        with suppress(OSError, SyntaxError, ValueError):  # a node reports such a module
            text = source.read_bytes()
            # An installed library is searched only as far as its modules mention replog.
            if source.is_absolute() and package not in packages and b"replog" not in text:
                continue
            nodes = [*ast.walk(ast.parse(text))]
            if (port := _port_in(nodes)) is not None:
                return port
            pending += _imported(nodes, module, source)
    return None


def _port_in(nodes: list[ast.AST]) -> int | None:
    names = {"HasPort"} | {each.asname for each in nodes if isinstance(each, ast.alias) and each.name == "HasPort"}
    for each in nodes:
        if isinstance(each, ast.ClassDef) and any(ast.unparse(base).rpartition(".")[2] in names for base in each.bases):
            return next(filter(None, map(_default_port, each.body)), 0)
    return None


def _default_port(statement: ast.stmt) -> int:
    match statement:
        case (
            ast.Assign(targets=[ast.Name(id="default_port")], value=ast.Constant(value=int(port)))
            | ast.AnnAssign(target=ast.Name(id="default_port"), value=ast.Constant(value=int(port)))
        ):
            return port
    return 0


def _imported(nodes: list[ast.AST], module: str, source: Path) -> Iterator[str]:
    """Yield every name that may be a module which `module` imports."""
    package = module if source.name == "__init__.py" else module.rpartition(".")[0]
    for each in nodes:
        if isinstance(each, ast.Import):
            yield from (alias.name for alias in each.names)
        elif isinstance(each, ast.ImportFrom):
            with suppress(ImportError):
                yield (parent := resolve_name("." * each.level + (each.module or ""), package))
                yield from (f"{parent}.{alias.name}" for alias in each.names)
