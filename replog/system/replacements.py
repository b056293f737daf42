"""`Replacements`: attributes of modules and classes that are replaced while a thread needs it."""

from __future__ import annotations

import ctypes
import gc
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

_ABSENT: Final = object()
_type_modified: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyType_Modified", ctypes.pythonapi))


class Replacements:
    """The stand-ins must act as the originals do in all other threads."""

    def __init__(self, stand_ins: Callable[[], Iterable[tuple[Any, str, object]]]) -> None:
        """`stand_ins` returns an owner or a namespace, a name and its new value for each."""
        self._stand_ins = stand_ins
        self._originals: list[tuple[Any, str, object]] = []
        self._users = 0
        self._lock = threading.Lock()

    @contextmanager
    def in_place(self) -> Iterator[None]:
        with self._lock:
            if not self._users:
                self._originals = [(owner, name, _swap(owner, name, it)) for owner, name, it in [*self._stand_ins()]]
            self._users += 1
        try:
            yield
        finally:
            with self._lock:
                self._users -= 1
                while self._originals and not self._users:
                    _swap(*self._originals.pop())


def _swap(owner: Any, name: str, value: object) -> object:
    """Set an attribute, and return its former value. `setattr` refuses a built-in class."""
    is_class = isinstance(owner, type)
    names = gc.get_referents(vars(owner))[0] if is_class else owner if type(owner) is dict else vars(owner)
    former = names.get(name, _ABSENT)
    if value is _ABSENT:
        del names[name]
    else:
        names[name] = value
    if is_class:
        _type_modified(owner)
    return former
