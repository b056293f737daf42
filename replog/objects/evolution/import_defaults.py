"""Finds a default such as `at: datetime = datetime.now()`, which looks constant at run time."""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Iterator
from contextlib import suppress
from types import ModuleType
from typing import Any

from replog.objects import moments
from replog.objects.code_search import is_application, is_source
from replog.text.source import parse_source, without_warnings


def is_computed_at_import(cls: type, field: str) -> bool:
    """Whether the source of the default of `field` calls a clock or randomness.

    Constants of the same module are followed. Without the source, the answer is False.
    """
    for base in cls.__mro__:
        module = sys.modules.get(base.__module__)
        if module is not None and is_application(base.__module__):
            with suppress(OSError, TypeError, SyntaxError), without_warnings():
                tree = parse_source(inspect.getsource(module))
                classes = (it for it in ast.walk(tree) if isinstance(it, ast.ClassDef) and it.name == base.__name__)
                if values := [value for each in classes for value in _assigned(each.body, field)]:
                    return any(_calls_source(each, tree, module, set()) for each in values)
    return False


def _assigned(body: list[ast.stmt], name: str) -> Iterator[ast.expr]:
    for statement in body:
        match statement:
            case ast.AnnAssign(ast.Name(target), value=ast.expr() as value) | ast.Assign([ast.Name(target)], value):
                if target == name:
                    yield value


def _calls_source(node: ast.AST, tree: ast.Module, module: ModuleType, seen: set[str]) -> bool:
    match node:
        case ast.Lambda():
            return False
        case ast.Name(name) if name not in seen:
            seen.add(name)
            return any(_calls_source(each, tree, module, seen) for each in _assigned(tree.body, name))
        case ast.Call(function):
            found = _resolved(function, module)
            if is_source(found) or any(found is each for each in (moments.now, moments.random, moments.uuid4)):
                return True
    return any(_calls_source(each, tree, module, seen) for each in ast.iter_child_nodes(node))


def _resolved(node: ast.expr, module: ModuleType) -> Any:
    """The value of a dotted name, or None."""
    if isinstance(node, ast.Attribute):
        return getattr(_resolved(node.value, module), node.attr, None)
    return vars(module).get(node.id) if isinstance(node, ast.Name) else None
