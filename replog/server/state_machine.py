"""The state machine that a configuration names: the key-value store, or code of the user.

A name is `kv`, `sql`, `events`, or a comma-separated list of `[name=]module:attribute[types]`::

    shop:Orders
    shop:make_objects
    shop:Orders,mails=replog.objects:Queue[shop.Mail]

An attribute is a class, an object, a list or dict of objects, or a function that returns one.
"""

from __future__ import annotations

import ast
import builtins
import importlib
import os
import re
import sys
import traceback
from collections.abc import Mapping, Sequence
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final, get_origin

from replog.errors import ConfigError, WrongClass
from replog.statemachine import StateMachine
from replog.validation.arguments import WrongArgument

if TYPE_CHECKING:
    from replog.objects.machine import Objects

KEY_VALUE: Final = "kv"
SQL: Final = "sql"
EVENTS: Final = "events"
SERVICES: Final = (KEY_VALUE, SQL, EVENTS)
MACHINE_HELP: Final = (
    "sql for the SQL service, events for the event log, or"
    " module:attribute of a state machine, a replicated class or object, or a function that returns objects. Repeat"
    " it for several objects, with names and types as in 'mails=replog.objects:Queue[str]'. The current directory"
    " is on the import path."
)
_ALLOWED: Final = "module:Class of your state machine, or kv or sql or events"
_PART: Final = re.compile(r"(?:(?P<name>\w+)\s*=\s*)?(?P<module>[\w.]+):(?P<path>[\w.]+)(?:\[(?P<types>.+)\])?")


class _Unusable(Exception):
    """The argument describes what is allowed instead."""


def check_machine(field: str, name: str) -> None:
    """Raise `ConfigError` unless `name` may name a state machine; nothing is imported."""
    if name == "counter":
        raise ConfigError(field, name, "replog.server.counter:CommandCounter, as the short name was removed")
    if name not in SERVICES and not _parts(name):
        raise ConfigError(field, name, _ALLOWED)


def split_list(name: str) -> list[str]:
    """Split `name` at the commas that are outside of brackets."""
    texts, depth = [""], 0
    for character in name:
        depth += (character == "[") - (character == "]")
        if character == "," and not depth:
            texts.append("")
        else:
            texts[-1] += character
    return texts


def _parts(name: str) -> list[re.Match[str]]:
    """The comma-separated parts of `name`; none if one is malformed."""
    texts = split_list(name)
    found = [part for text in texts if (part := _PART.fullmatch(text.strip()))]
    words = (word for part in found for word in f"{part['module']}.{part['path']}".split("."))
    return found if len(found) == len(texts) and all(map(str.isidentifier, words)) else []


def module_names(name: str) -> list[str]:
    """The modules that `name` refers to; none for the built-in `SERVICES`."""
    return [part["module"] for part in _parts(name)]


def make_machine(name: str) -> StateMachine:
    """A new state machine. Raises `ConfigError`, whatever is wrong with it."""
    made = load_application(name)
    if isinstance(made, StateMachine):
        return made
    from replog.objects.machine import ObjectMachine

    try:
        return ObjectMachine(made)
    except (WrongClass, WrongArgument) as error:
        raise ConfigError("state machine", name, f"a class that can be replicated ({error})") from error


def load_application(name: str) -> StateMachine | Objects:
    """What `name` refers to, also in the current directory. Raises `ConfigError`."""
    from replog.kv.store import KeyValueStore

    check_machine("state machine", name)
    if name == KEY_VALUE:
        return KeyValueStore()
    if name == SQL:
        from replog.sqlite import SQLService

        return SQLService()
    if name == EVENTS:
        from replog.events import EventLogService

        return EventLogService()
    if os.getcwd() not in sys.path and "" not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        made = [(part["name"], _made(part)) for part in _parts(name)]
        return made[0][1] if len(made) == 1 and made[0][0] is None else _combined(made)
    except _Unusable as error:
        raise ConfigError("state machine", name, str(error)) from error.__cause__


def _made(part: re.Match[str]) -> Any:
    """The state machine or the objects that one part of a name refers to."""
    from replog.text.source import parse_source

    module, path = _imported(part["module"]), part["path"]
    found: Any = module
    for word in path.split("."):
        if not hasattr(found, word):
            raise _Unusable(f"a class of {module.__name__}, which has no {path}")
        found = getattr(found, word)
    if part["types"]:
        try:
            found = found[_type(parse_source(part["types"].strip(), "eval").body, module)]
        except (SyntaxError, TypeError, AttributeError, KeyError) as error:
            raise _Unusable(f"a generic class with its types, as in Queue[str] ({error})") from error
    cls = get_origin(found) or found
    if isinstance(cls, type) and not _is_replicable(cls):
        raise _Unusable(f"a subclass of replog.StateMachine or replog.Replicated, which {path} is not")
    if callable(found) and not _is_replicable(type(found)):
        try:
            found = found()
        except Exception as error:
            what = "class that can be instantiated" if isinstance(cls, type) else "function that can be called"
            raise _Unusable(f"a {what} without arguments ({type(error).__name__}: {error})") from error
    if not (isinstance(found, list | tuple | Mapping) or _is_replicable(type(found))):
        raise _Unusable(f"a state machine, or replicated objects; {path} gives {type(found).__name__}")
    return found


def _is_replicable(cls: type) -> bool:
    """No class can derive from `Replicated` unless the application has loaded its module."""
    objects = sys.modules.get("replog.objects.replicated")
    return issubclass(cls, StateMachine) or (objects is not None and issubclass(cls, objects.Replicated))


def _imported(name: str) -> ModuleType:
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{name}.".startswith(f"{error.name}."):
            raise _Unusable(f"a module whose dependencies are installed ({error})") from error
        raise _Unusable(f"a module that is installed, or is in {os.getcwd()} ({error})") from None
    except Exception as error:
        # The innermost frame is often in a library, but the innermost module has the statement.
        frames = [each for each in traceback.extract_tb(error.__traceback__) if each.name == "<module>"]
        place = f"; see {frames[-1].filename}, line {frames[-1].lineno}" if frames else ""
        raise _Unusable(f"a module that can be imported ({type(error).__name__}: {error}){place}") from error


def _type(node: ast.expr, module: ModuleType) -> Any:
    """Evaluate a type, whose names are builtins, attributes of `module`, or `module.Class`."""
    match node:
        case ast.Constant(value=value):
            return value
        case ast.Tuple(elts=items):
            return tuple(_type(each, module) for each in items)
        case ast.Subscript(value=generic, slice=arguments):
            return _type(generic, module)[_type(arguments, module)]
        case ast.BinOp(left=left, op=ast.BitOr(), right=right):
            return _type(left, module) | _type(right, module)
        case ast.Attribute(value=owner, attr=name):
            return getattr(_imported(ast.unparse(owner)), name)
        case ast.Name(id=name) if hasattr(module, name) or hasattr(builtins, name):
            return getattr(module if hasattr(module, name) else builtins, name)
    raise TypeError(f"unknown type {ast.unparse(node)}; write a class of yours as module.Class")


def _combined(made: Sequence[tuple[str | None, Any]]) -> Objects:
    """One list of the objects of all parts."""
    from replog.objects.binding import named
    from replog.objects.declarations import Declaration, removed
    from replog.objects.replicated import Replicated

    objects: list[Any] = []
    for name, found in made:
        if isinstance(found, StateMachine):
            raise _Unusable(f"{type(found).__name__} alone and without a name, because it is a StateMachine")
        if name is not None and not isinstance(found, Replicated):
            raise _Unusable(f"a single object after {name}=")
        pairs = found.items() if isinstance(found, Mapping) else [(name, found)]
        for key, each in pairs:
            if isinstance(each, Declaration):
                objects += [each, removed(str(key))]
            elif key is not None and isinstance(each, Replicated):
                try:
                    objects.append(named(key, each, renamed_from=each._replog.former if each._replog else ()))
                except (WrongClass, WrongArgument) as error:
                    raise _Unusable(f"a class that can be replicated ({error})") from error
            else:
                objects += each if isinstance(each, list | tuple) else [each]
    return objects
