"""Reads Python source and bytecode, from any thread."""

from __future__ import annotations

import ast
import gc
import inspect
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import blake2b
from textwrap import dedent
from threading import Lock
from types import CodeType
from typing import Any, Final

_ignoring: Final = Lock()
"""Threads that overlap in `catch_warnings` would leave all warnings disabled."""


@contextmanager
def without_warnings() -> Iterator[None]:
    """Ignore the compiler's warnings, which `-W error` would turn into exceptions."""
    with _ignoring, warnings.catch_warnings(action="ignore"):
        yield


def parse_source(source: str | bytes, mode: str = "exec") -> Any:
    """`ast.parse`, with the garbage collector paused.

    Before Python 3.11.8 the parser is not reentrant, and raises `SystemError` if a finalizer parses
    too or lets another thread do so. The finalizer of a failed task parses to format a traceback.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        return ast.parse(source, mode=mode)
    finally:
        if was_enabled:
            gc.enable()


def body_digest(function: Callable[..., Any]) -> str:
    """Identify the statements of `function`, whatever their layout; empty if it has no source."""
    try:
        with without_warnings():
            (definition,) = parse_source(dedent(inspect.getsource(function))).body
    except (OSError, TypeError, SyntaxError, ValueError):
        return ""
    if not isinstance(definition, ast.FunctionDef):
        return ""
    statements = definition.body[ast.get_docstring(definition) is not None :]
    return blake2b("\n".join(map(ast.unparse, statements)).encode(), digest_size=8).hexdigest()


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """`code`, and that of the functions and classes inside it."""
    yield code
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from nested_code(each)
