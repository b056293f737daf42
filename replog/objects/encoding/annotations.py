"""Resolves the types of parameters, results and attributes, and checks that they can be encoded.

Attributes are usually annotated in `__init__`, as in `self.flags: dict[str, bool] = {}`. Python
discards such annotations, so they are parsed from the source. Without source, as in an interactive
session, attributes must be annotated in the class body.
"""

from __future__ import annotations

import ast
import gc
import inspect
import sys
from collections import deque
from collections.abc import Callable, Iterator
from functools import cached_property
from textwrap import dedent
from typing import Any, ClassVar, Final, get_origin, get_type_hints

from msgspec import inspect as types

from replog.errors import WrongClass
from replog.objects.encoding.records import Variables as Variables
from replog.objects.encoding.records import class_variables, is_frozen, substitute
from replog.objects.encoding.values import name_of, parts
from replog.objects.replicated import Replicated

_CONTAINERS: Final = (list, dict, set, frozenset, tuple, deque)


def type_variables(instance: Replicated) -> Variables:
    """The bindings given by `Dict[str, int]()` or `class Prices(Dict[str, int])`."""
    return class_variables(type(instance), getattr(instance, "__orig_class__", None))


def method_types(cls: type[Replicated], function: Callable[..., Any], variables: Variables) -> dict[str, Any]:
    """The annotations of a method; that of its result is called ``return``."""
    try:
        hints = get_type_hints(function, localns=dict(cls._replog_names), include_extras=True)
    except Exception as error:
        raise WrongClass(
            f"{cls.__name__}.{function.__name__}: cannot evaluate an annotation: {error}; import its names outside of"
            " TYPE_CHECKING, and define them at the top level of a module"
        ) from error
    return {name: substitute(hint, variables) for name, hint in hints.items()}


def attribute_types(instance: Replicated, variables: Variables) -> dict[str, Any]:
    """The type of every declared or present attribute.

    It comes from an annotation, or else from the current value if that determines it.
    """
    cls = type(instance)
    bases = [base for base in reversed(cls.__mro__) if issubclass(base, Replicated) and base is not Replicated]
    hints: dict[str, Any] = {}
    for base in bases:
        hints.update(_class_annotations(base))
    if vars(instance).keys() - hints:
        in_methods: dict[str, Any] = {}
        for base in bases:
            known = base._replog_known
            if "hints" not in known:
                known["hints"] = dict(_method_annotations(base))  # cached: parsing the source is slow
            in_methods.update(known["hints"])
        hints = {**in_methods, **hints}
    found = {name: substitute(hint, variables) for name, hint in hints.items()}
    for name, value in vars(instance).items():
        if name not in found:
            found[name] = _type_of(cls, name, value)
    return found


def check_constants(cls: type[Replicated]) -> None:
    """Raise `WrongClass` for a mutable class attribute, such as `jobs: dict[str, Job] = {}`.

    All instances would share it, and it would not be part of the state.
    """
    for base in cls.__mro__[: cls.__mro__.index(Replicated)]:
        annotations = inspect.get_annotations(base)
        for name, value in vars(base).items():
            constant = name.isupper() or name.startswith(("__", "_replog")) or "ClassVar" in str(annotations.get(name))
            if isinstance(value, list | dict | set | bytearray) and not constant:
                raise WrongClass(
                    f"{cls.__name__}.{name}: a {type(value).__name__} in the class body is shared by all instances"
                    f" and is not part of the state; set it in __init__: `self.{name}: {_example(value)} = ...`. If"
                    " nothing changes it, annotate it as a ClassVar"
                )


def _class_annotations(cls: type[Replicated]) -> Iterator[tuple[str, Any]]:
    own = inspect.get_annotations(cls)
    if not own:
        return
    scope = {**vars(sys.modules[cls.__module__]), **cls._replog_names}
    for name, hint in own.items():
        value = _evaluate(cls, name, hint, scope) if isinstance(hint, str) else hint
        if get_origin(value) is not ClassVar and value is not ClassVar:
            yield name, value


def _method_annotations(cls: type[Replicated]) -> Iterator[tuple[str, Any]]:
    """The annotations of the form `self.name: type` in the methods of `cls`."""
    for each in vars(cls).values():
        function = inspect.unwrap(each) if inspect.isfunction(each) else None
        tree = _source_of(function) if function is not None else None
        if function is None or tree is None or not tree.args.args:
            continue
        scope = {**function.__globals__, **cls._replog_names}
        own = tree.args.args[0].arg
        for node in ast.walk(tree):
            match node:
                case ast.AnnAssign(target=ast.Attribute(value=ast.Name(id=target), attr=name), annotation=hint):
                    if target != own:
                        continue
                    if name.startswith("__") and not name.endswith("__"):
                        name = f"_{cls.__name__.lstrip('_')}{name}"  # Python's name mangling
                    yield name, _evaluate(cls, name, ast.unparse(hint), scope)


def parse_source(source: str, mode: str = "exec") -> Any:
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


def _source_of(function: Callable[..., Any]) -> ast.FunctionDef | None:
    """The function's AST, or None if it has no source or the file changed since the import."""
    try:
        (tree,) = parse_source(dedent(inspect.getsource(function))).body
    except (OSError, SyntaxError, ValueError):
        return None
    return tree if isinstance(tree, ast.FunctionDef) and tree.name == function.__name__ else None


def _evaluate(cls: type, name: str, hint: str, scope: dict[str, Any]) -> Any:
    """Evaluate an annotation from the application's own source."""
    try:
        value = eval(hint, scope)  # noqa: S307 - as `typing.get_type_hints` does it, with the same texts
        return _evaluate(cls, name, value, scope) if isinstance(value, str) else value
    except WrongClass:
        raise
    except Exception as error:
        raise WrongClass(
            f"{cls.__name__}.{name}: cannot evaluate the annotation `{hint}`: {error}; import its names outside of"
            " TYPE_CHECKING, and define them at the top level of a module"
        ) from error


def _type_of(cls: type, name: str, value: object) -> Any:
    if value is not None and not isinstance(value, _CONTAINERS):
        return type(value)
    begins = "None" if value is None else f"a {type(value).__name__}"
    example = "int | None = None" if value is None else f"{_example(value)} = ..."
    where = "in __init__ or in the class body"
    if all(_source_of(each) is None for each in vars(cls).values() if inspect.isfunction(each)):
        where = "in the class body, because the source of its methods is unavailable"
    raise WrongClass(
        f"{cls.__name__}.{name}: cannot infer the type from {begins}; annotate it {where}: `{name}: {example}`"
    )


def _example(value: object) -> str:
    return "dict[str, int]" if isinstance(value, dict) else f"{type(value).__name__}[str]"


def check_no_cache(where: str, hint: types.Type) -> None:
    """Raise `WrongClass` if a mutable record class has a `cached_property`.

    Snapshots do not include the cached value, so it would differ between nodes.
    """
    for part in parts(hint):
        cls: Any = (get_origin(part.cls) or part.cls) if isinstance(part, types.DataclassType) else None
        if cls is None or is_frozen(cls):
            continue
        for name in dir(cls):
            if isinstance(inspect.getattr_static(cls, name, None), cached_property):
                raise WrongClass(
                    f"{where}: {name_of(cls)}.{name} is a cached_property; make it a method, or {name_of(cls)} frozen"
                )


def check_keys(where: str, hint: types.Type) -> None:
    """Raise `WrongClass` if a dict's keys are objects that msgpack encodes as maps.

    Only their own class can decode such keys. Another application version lacks that class, and
    would reject a call that the other nodes apply.
    """
    keys = (part.key_type for part in parts(hint) if isinstance(part, types.DictType))
    for part in (part for key in keys for part in parts(key)):
        is_list = isinstance(part, types.StructType) and part.array_like
        if isinstance(part, types.StructType | types.DataclassType) and not is_list:
            raise WrongClass(
                f"{where}: {name_of(part.cls)} is the key of a dict, which another application version could not"
                f" decode; make {name_of(part.cls)} a NamedTuple, or take a list of pairs"
            )


def has_sets(hint: types.Type) -> bool:
    """Whether a value of this type may have a set in it, whose order differs between processes."""
    return any(isinstance(part, types.SetType | types.FrozenSetType | types.AnyType) for part in parts(hint))


def has_floats(hint: types.Type) -> bool:
    """Whether a value of this type may contain a float, which may be an int on some nodes."""
    return any(isinstance(part, types.FloatType) for part in parts(hint))
