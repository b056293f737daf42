"""Large containers that Python's garbage collector does not traverse.

To find reference cycles, the collector visits every item of a container while the whole process is
paused: 70 ms for a million items. Keys and versions never refer to a container, so a list, set or
dict of them cannot be part of a cycle. `Version` is untracked for the same reason.
"""

from __future__ import annotations

import ctypes
import sys
from typing import Any, Final, TypeVar

_T = TypeVar("_T", bound=list[Any] | set[Any] | dict[Any, Any])


def _find() -> Any:
    """Return the untrack function of CPython's public C API, or a no-op elsewhere."""
    if sys.implementation.name != "cpython":
        return lambda items: None  # noqa: ARG005
    untrack = ctypes.pythonapi.PyObject_GC_UnTrack
    untrack.argtypes, untrack.restype = (ctypes.py_object,), None
    return untrack


_untrack: Final = _find()


def uncollected(items: _T) -> _T:
    """Untrack and return `items`, which must hold nothing that refers to a container."""
    _untrack(items)
    return items
