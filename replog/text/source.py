"""Reads Python source and bytecode, from any thread."""

from __future__ import annotations

import ast
import gc
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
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


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """`code`, and that of the functions and classes inside it."""
    yield code
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from nested_code(each)
