"""Divides the state machines that a user names into services, each of which is one cluster.

`kv`, `sql`, `events` and every `StateMachine` class are a service each. All replicated objects
together are one service, because a command of one object may call another.
"""

from __future__ import annotations

import ast
import importlib
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from importlib.util import resolve_name
from itertools import count
from pathlib import Path
from typing import Final

from replog.server.state_machine import SERVICES, check_machine, load_application, split_list
from replog.statemachine import StateMachine

OBJECTS: Final = "objects"
_UNNAMED: Final = re.compile(r"\s*([\w.]+):([\w.]+)(?:\[.*\])?\s*")


@dataclass(frozen=True, slots=True, kw_only=True)
class HostedApp:
    """The application that one cluster hosts, as the command line and the settings name it."""

    name: str
    """`kv`, `sql`, `events`, `objects`, or a word for a class. Two classes can have one word."""
    app: str
    """The nodes' setting `app`."""

    def continues(self, other: HostedApp) -> bool:
        """Whether this service belongs in the cluster of `other`. The set of objects may change."""
        return self.app == other.app or self.name == other.name == OBJECTS

    def directory_names(self) -> Iterator[str]:
        """Yield the name, and then numbered variants for the case that it is taken."""
        yield self.name
        yield from (f"{self.name}-{number}" for number in count(2))


def is_loaded_state_machine(app: str) -> bool:
    """Import the application to find out. Raises `ConfigError`."""
    return isinstance(load_application(app), StateMachine)


def is_declared_state_machine(app: str) -> bool:
    """Find out from the source, because the application's dependencies may exist only in an image.

    The result is False if the source does not show it.
    """
    found = _UNNAMED.fullmatch(app)
    return found is not None and _leads_to_state_machine(f"{found[1]}.{found[2]}", set())


def service_of(app: str, is_state_machine: Callable[[str], bool] = is_declared_state_machine) -> HostedApp:
    """Return the service of a cluster whose setting is `app`."""
    if app in SERVICES:
        return HostedApp(name=app, app=app)
    found = _UNNAMED.fullmatch(app) if len(split_list(app)) == 1 else None
    if found is None or not is_state_machine(app):
        return HostedApp(name=OBJECTS, app=app)
    # The word becomes part of a directory's name, a Compose project's name and a host name.
    word = "-".join(re.findall("[a-z0-9]+", found[2].lower()[:30])) or "machine"
    return HostedApp(name=f"own-{word}" if word in (*SERVICES, OBJECTS) else word, app=app)


def split_services(
    field: str, names: Iterable[str], is_state_machine: Callable[[str], bool] = is_declared_state_machine
) -> list[HostedApp]:
    """Return the services that `names` make up. Raises `ConfigError`, which names `field`."""
    parts = [part.strip() for name in names for part in split_list(name)]
    for part in parts:
        check_machine(field, part)
    each = [service_of(part, is_state_machine) for part in parts]
    objects = HostedApp(name=OBJECTS, app=",".join(service.app for service in each if service.name == OBJECTS))
    return list(dict.fromkeys(objects if service.name == OBJECTS else service for service in each))


def _leads_to_state_machine(dotted: str, seen: set[str]) -> bool:
    """Follow the definitions of `package.module.name` through bases, imports and factories."""
    if dotted in seen:
        return False
    seen.add(dotted)
    words = dotted.split(".")
    for length in range(len(words) - 1, 0, -1):
        module, (name, *rest) = ".".join(words[:length]), words[length:]
        if words[0] == "replog":
            with suppress(ImportError):
                found = getattr(importlib.import_module(module), name, None)
                return isinstance(found, type) and issubclass(found, StateMachine)
        elif (source := source_of(module)) is not None:
            origins = _origins(source, module, name, "".join(f".{word}" for word in rest))
            # The limit ends the search in a module that defines a name by its own attribute.
            return any(_leads_to_state_machine(origin, seen) for origin in origins if len(seen) < 1000)
    return False


def source_of(module: str) -> Path | None:
    names = [module.replace(".", "/") + suffix for suffix in ("/__init__.py", ".py")]
    paths = (Path(parent, name) for parent in (".", "src", *sys.path) for name in names)
    return next((path for path in paths if path.is_file()), None)


def _origins(source: Path, module: str, name: str, attributes: str) -> Iterator[str]:
    """Yield the full names from which `module` makes `name`. `attributes` follow it, as in `.a`."""
    package = module if source.name == "__init__.py" else module.rpartition(".")[0]
    with suppress(OSError, SyntaxError, ValueError, ImportError):  # a node reports such a module
        for node in ast.walk(ast.parse(source.read_bytes())):
            used: list[ast.expr | None] = []
            match node:
                case ast.Import(names=aliases):
                    for alias in aliases:
                        if name == (alias.asname or alias.name.partition(".")[0]):
                            yield (alias.name if alias.asname else name) + attributes
                case ast.ImportFrom(module=origin, names=aliases, level=level):
                    for alias in aliases:
                        if (alias.asname or alias.name) in (name, "*"):
                            parent = resolve_name("." * level + (origin or ""), package)
                            yield f"{parent}.{name if alias.name == '*' else alias.name}{attributes}"
                case ast.ClassDef() if node.name == name:
                    used += node.bases
                case ast.FunctionDef() if node.name == name:
                    used += [node.returns, *(each.value for each in ast.walk(node) if isinstance(each, ast.Return))]
                case ast.Assign(targets=[ast.Name(id=target)]) | ast.AnnAssign(target=ast.Name(id=target)):
                    used += [node.value] if target == name else []
            for expression in filter(None, used):
                if head := re.match(r"[\w.]+", ast.unparse(expression)):  # without arguments and types
                    yield f"{module}.{head[0]}"
