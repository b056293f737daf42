"""Extensions of griffe, which reads the source for the API reference."""

from __future__ import annotations

import inspect
import pkgutil
import re
from collections.abc import Iterator
from typing import Any

import griffe


class CodeBlocks(griffe.Extension):
    """Removes the `::` with which some docstrings introduce a code block."""

    def on_instance(self, *, obj: griffe.Object, **_: Any) -> None:
        if obj.docstring is not None:
            obj.docstring.value = _without_markers(obj.docstring.value)


def _without_markers(docstring: str) -> str:
    return re.sub(r"(?m)::$", ":", re.sub(r"(?m)^ *::$", "", docstring))


class DerivedMethods(griffe.Extension):
    """Documents the methods of `replog.blocking.wrappers` as functions.

    In the source they are assignments, such as `propose = blocking(AsyncNode.propose)`.
    """

    def on_package(self, *, pkg: griffe.Module, **_: Any) -> None:
        if pkg.name != "replog":
            return
        for cls in _classes(pkg["blocking"]):
            for name in [name for name, member in cls.members.items() if member.is_attribute]:
                method = vars(pkgutil.resolve_name(cls.path)).get(name)
                if inspect.isfunction(method):
                    cls.set_member(name, _function(cls, name, method))


def _classes(package: griffe.Module) -> Iterator[griffe.Class]:
    for module in package.members.values():
        if isinstance(module, griffe.Module):
            yield from (member for member in module.members.values() if isinstance(member, griffe.Class))


def _function(cls: griffe.Class, name: str, method: Any) -> griffe.Function:
    original = cls.modules_collection[f"{method.__module__}.{method.__qualname__}"]
    returns = inspect.signature(method).return_annotation
    function = griffe.Function(
        name,
        parameters=original.parameters,
        returns=returns,
        docstring=griffe.Docstring(_without_markers(method.__doc__)),
        lineno=cls.members[name].lineno,
    )
    if inspect.iscoroutinefunction(method):
        function.labels.add("async")
    return function
