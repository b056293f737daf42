"""Lazy exports of the public packages, so that a program loads only the parts that it uses."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import Any


def public_names(package: ModuleType) -> list[str]:
    """The names in `__all__`, and those in `_QUALIFIED_ONLY`, which `import *` must leave out."""
    return [*vars(package).get("__all__", ()), *vars(package).get("_QUALIFIED_ONLY", ())]


def lazy(package: str, names: Mapping[str, Sequence[str]]) -> tuple[Callable[[str], Any], Callable[[], list[str]]]:
    """The `__getattr__` and `__dir__` of `package`. `names`: its exports, by relative module name.

    Submodules are imported on first use too.
    """
    homes = {name: module for module, exported in names.items() for name in exported}
    namespace = vars(sys.modules[package])

    def get(name: str) -> Any:
        if name in homes:
            found = namespace[name] = getattr(import_module(f"{package}.{homes[name]}"), name)
            return found
        if name.isidentifier() and not name.startswith("_") and find_spec(f"{package}.{name}") is not None:
            return import_module(f"{package}.{name}")
        raise AttributeError(f"module {package!r} has no attribute {name!r}", name=name, obj=sys.modules[package])

    return get, lambda: sorted({*public_names(sys.modules[package]), *(it for it in namespace if it.startswith("__"))})
