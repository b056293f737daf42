"""Follows import statements from module to module, whether or not they have been executed."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import resolve_name
from pathlib import Path
from typing import Any, Final, NamedTuple

from replog.node.fingerprint.contents import Contents, checksum, of_bytecode, of_source, source_checksum
from replog.node.fingerprint.distributions import (
    dependencies_of,
    distribution_checksum,
    distribution_name,
    distribution_of,
)

_NOT_FOLLOWED: Final = ("replog", "__main__")
"""What `import __main__` finds depends on the program that loads the application."""


class Part(NamedTuple):
    """What one module, distribution or class adds to a fingerprint."""

    checksum: str
    name: str = ""
    """The file or distribution, for messages. It has no effect on the fingerprint."""
    own_checksum: str = ""
    """Unlike `checksum`, this stays the same when an imported module changes."""
    is_since_14: bool = False
    """The code versions that logs from before cluster version 14 record leave this part out."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Module:
    file: str
    """Empty for a namespace package, and for code that was not loaded from a file."""
    package: str
    """The package that its relative imports start from."""
    name: str = field(compare=False)
    """The name by which `loader` knows it."""
    loader: Any = field(compare=False)
    search_path: Sequence[str] = field(compare=False)
    """The directories of its submodules."""

    @classmethod
    def of_globals(cls, names: Mapping[str, Any]) -> Module:
        return cls(
            file=str(names.get("__file__") or ""),
            package=getattr(names.get("__spec__"), "parent", None) or names.get("__package__") or "",
            name=getattr(names.get("__spec__"), "name", names.get("__name__", "")),
            loader=names.get("__loader__"),
            search_path=list(names.get("__path__", ())),
        )

    @property
    def is_standard(self) -> bool:
        """Whether it is part of Python. An application may have a `calendar.py` of its own."""
        if (self.package or self.name).partition(".")[0] not in sys.stdlib_module_names:
            return False
        library = Path(globals_of("contextlib").get("__file__", "")).parent
        return not self.file.endswith(".py") or Path(self.file).is_relative_to(library)

    @property
    def is_application(self) -> bool:
        """Whether it belongs to the application or its libraries, and not to Python or replog."""
        return not self.is_standard and self.name.partition(".")[0] != "replog"

    def read(self) -> Contents:
        """The contents of its source, bytecode or shared library, whichever it has."""
        with suppress(Exception):  # a loader may raise anything
            if not self.file.endswith(".pyc"):
                path = Path(self.file)
                data = path.read_bytes() if path.is_file() else self.loader.get_data(self.file)
                return Contents(source_checksum(data)) if b"\0" in data else of_source(data)
        with suppress(Exception):
            return of_bytecode(self.loader.get_code(self.name))
        return Contents("")


def globals_of(name: str) -> Mapping[str, Any]:
    """The globals of a module if it is imported. Unlike `vars`, this leaves a lazy module alone."""
    try:
        found: Mapping[str, Any] = object.__getattribute__(sys.modules.get(name), "__dict__")
    except AttributeError:
        return {}
    return found


def _find(name: str, parent: Module | None) -> Module | None:
    loaded = globals_of(name)
    # A module may have put another object into `sys.modules`, which only an import would reveal.
    if loaded.get("__name__") == name and loaded.get("__file__"):
        return Module.of_globals(loaded)
    if (spec := _find_spec(name, parent)) is None:
        return None
    return Module(
        file=(spec.origin or "") if spec.has_location else "",
        package=name.rpartition(".")[0] if spec.submodule_search_locations is None else name,
        name=spec.name,
        loader=spec.loader,
        search_path=list(spec.submodule_search_locations or ()),
    )


def _find_spec(name: str, parent: Module | None) -> ModuleSpec | None:
    """Like `importlib.util.find_spec`, which would import the parent."""
    path = parent.search_path if parent else None
    # Given the full name of a namespace package, the finder would look for its parent's module.
    spec = PathFinder.find_spec(name.rpartition(".")[2], path)
    if spec is None and name not in sys.stdlib_module_names and not (parent and Path(parent.file).is_file()):
        for finder in sys.meta_path:  # editable installations and frozen programs have their own
            if spec := finder.find_spec(name, path):
                break
    return spec


class ImportGraph:
    """The modules that some code imports, directly or indirectly.

    It ends at the standard library, at replog, and at installed distributions other than that of
    the module `own`. So an application has the same graph in a checkout as in `site-packages`.
    """

    def __init__(self, own: Module) -> None:
        self._own = distribution_of(own.file, own.package)
        self._found: dict[str, Module | None] = {}
        self._contents: dict[Module, Contents] = {}

    def parts(self, roots: Iterable[tuple[Contents, Module]]) -> frozenset[Part]:
        """One part for each module that `roots` reach, and for each dependency of a distribution.

        A module's name is left out, since it may be `__main__`. In its place the checksum covers
        what each import resolves to, so that exchanging two files is noticed.
        """
        pending, parts, libraries = list(roots), set[Part](), set[Path]()
        seen: set[Module] = set()
        while pending:
            contents, module = pending.pop()
            package = module.package
            imported = dict.fromkeys(each for name in contents.imports for each in self._resolve(name, package))
            targets = dict.fromkeys(self.contents(each).checksum for each in imported)
            name = Path(*package.split("."), Path(module.file).name).as_posix() if module.file else module.name
            if library := self.third_party(module):
                libraries.add(library)
                name = distribution_name(library)
            parts.add(Part(checksum(contents.checksum, *targets), name, contents.checksum))
            pending += ((self.contents(each), each) for each in imported.keys() - seen)
            seen.update(imported)
        for each in dependencies_of(libraries) - {self._own}:
            name, own_checksum = distribution_name(each), distribution_checksum(each)
            parts.add(Part(checksum(name, own_checksum), name, own_checksum, is_since_14=True))
        return frozenset(parts)

    def reachable(self, roots: Iterable[Module], *, eagerly: bool = False) -> set[Module]:
        """`roots` and the modules that they import. `eagerly` leaves out the lazy imports."""
        pending = list(found := set(roots))
        while pending:
            module = pending.pop()
            contents = self.contents(module)
            names = contents.eager_imports if eagerly else contents.imports
            pending += (new := {each for name in names for each in self._resolve(name, module.package)} - found)
            found |= new
        return found

    def contents(self, module: Module) -> Contents:
        if module not in self._contents:
            other = self.third_party(module)
            self._contents[module] = Contents(distribution_checksum(other)) if other else module.read()
        return self._contents[module]

    def third_party(self, module: Module) -> Path | None:
        """The distribution of `module`, unless it has none or is the application's own."""
        found = distribution_of(module.file, module.package)
        return None if found == self._own else found

    def _resolve(self, dotted: str, package: str) -> Iterator[Module]:
        """The modules that an import of `dotted` executes, from the outermost package inwards."""
        try:
            words = resolve_name(dotted, package).split(".")
        except ImportError:
            return
        module = None
        for count in range(1, len(words) + 1):
            if (module := self._module(".".join(words[:count]), module)) is None:
                return
            if module.file:
                yield module
            if not module.search_path or self.third_party(module):
                return

    def _module(self, name: str, parent: Module | None) -> Module | None:
        if name not in self._found:
            self._found[name] = None
            with suppress(Exception):  # the import would fail too
                if name not in _NOT_FOLLOWED and (found := _find(name, parent)) and not found.is_standard:
                    self._found[name] = found
        return self._found[name]
