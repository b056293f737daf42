"""Finds the annotations of parameters, results and attributes.

Attributes are usually annotated in `__init__`, as in `self.flags: dict[str, bool] = {}`. Python
discards such annotations, so they are parsed from the source. Without source, as in an interactive
session, attributes must be annotated in the class body.
"""

from __future__ import annotations

import ast
import inspect
import sys
from collections import deque
from collections.abc import Callable, Iterator
from textwrap import dedent
from typing import Any, Final, get_args, get_origin, get_type_hints

from replog.errors import WrongClass
from replog.objects.deferred_annotations import annotations_of, evaluate, is_class_variable, type_parameters
from replog.objects.encoding.records import Variables, class_variables, is_record, substitute
from replog.objects.encoding.scalars import REGISTERED
from replog.objects.replicated import HOW_TO_REFER, Replicated, exported
from replog.text.source import parse_source

_CONTAINERS: Final = (list, dict, set, frozenset, tuple, deque)


def type_variables(instance: Replicated) -> Variables:
    """The bindings given by `Dict[str, int]()` or `class Prices(Dict[str, int])`."""
    return class_variables(instance.__class__, getattr(instance, "__orig_class__", None))


def classes_in(hints: tuple[Any, ...]) -> list[type]:
    """The classes that the annotations `hints` name, at any depth."""
    found = (each for hint in hints for each in (get_origin(hint) or hint, *classes_in(get_args(hint))))
    return [each for each in found if isinstance(each, type)]


def method_types(cls: type[Replicated], function: Callable[..., Any], variables: Variables) -> dict[str, Any]:
    """The annotations of a method; that of its result is called ``return``."""
    owners = (base for base in cls.__mro__ if any(_is_method(each, function) for each in vars(base).values()))
    names = {**cls._replog_names, **type_parameters(next(owners, cls)), **type_parameters(function)}
    try:
        hints = get_type_hints(function, localns=names, include_extras=True)
    except Exception as error:
        raise WrongClass(
            f"{cls.__name__}.{function.__name__}: cannot evaluate an annotation: {error}; import its names outside of"
            " TYPE_CHECKING, and define them at the top level of a module"
        ) from error
    return {name: substitute(hint, variables) for name, hint in hints.items()}


def _is_method(member: object, function: Callable[..., Any]) -> bool:
    noted = exported(member) if inspect.isfunction(member) else None
    return noted is not None and noted.function is function


def attribute_types(instance: Replicated, variables: Variables) -> dict[str, Any]:
    """The type of every declared or present attribute.

    It comes from an annotation, or else from the current value if that determines it.
    """
    cls = type(instance)
    bases = [base for base in reversed(cls.__mro__) if issubclass(base, Replicated) and base is not Replicated]
    hints: dict[str, Any] = {}
    references = instance._replog_references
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
    found = {name: substitute(hint, variables) for name, hint in hints.items() if name not in references}
    for name, value in vars(instance).items():
        _check_holds_no_object(cls, name, value)
        if name not in found:
            found[name] = _type_of(cls, name, value)
    return found


def _check_holds_no_object(cls: type, name: str, value: object) -> None:
    parts = value.values() if isinstance(value, dict) else value if isinstance(value, _CONTAINERS) else [value]
    for kind in set(map(type, parts)):
        if issubclass(kind, Replicated) and not (kind in REGISTERED or is_record(kind)):
            raise WrongClass(
                f"{cls.__name__}.{name}: a {kind.__name__} cannot be encoded as part of another object. {HOW_TO_REFER}"
            )


def check_constants(cls: type[Replicated]) -> None:
    """Raise `WrongClass` for a mutable class attribute, such as `jobs: dict[str, Job] = {}`.

    All instances would share it, and it would not be part of the state.
    """
    for base in cls.__mro__[: cls.__mro__.index(Replicated)]:
        annotations = annotations_of(base)
        for name, value in vars(base).items():
            constant = name.isupper() or name.startswith(("__", "_replog")) or "ClassVar" in str(annotations.get(name))
            if isinstance(value, list | dict | set | bytearray) and not constant:
                raise WrongClass(
                    f"{cls.__name__}.{name}: a {type(value).__name__} in the class body is shared by all instances"
                    f" and is not part of the state; set it in __init__: `self.{name}: {_example(value)} = ...`. If"
                    " nothing changes it, annotate it as a ClassVar"
                )


def _class_annotations(cls: type[Replicated]) -> Iterator[tuple[str, Any]]:
    own = {name: hint for name, hint in annotations_of(cls).items() if not is_class_variable(hint)}
    if not own:
        return
    scope = {**vars(sys.modules[cls.__module__]), **cls._replog_names, **type_parameters(cls)}
    for name, hint in own.items():
        if not is_class_variable(value := _evaluate(cls, name, hint, scope)):  # it may have another name
            yield name, value


def _method_annotations(cls: type[Replicated]) -> Iterator[tuple[str, Any]]:
    """The annotations of the form `self.name: type` in the methods of `cls`."""
    for each in vars(cls).values():
        function = inspect.unwrap(each) if inspect.isfunction(each) else None
        tree = _source_of(function) if function is not None else None
        if function is None or tree is None or not tree.args.args:
            continue
        scope = {**function.__globals__, **cls._replog_names, **type_parameters(cls)}
        own = tree.args.args[0].arg
        for node in ast.walk(tree):
            match node:
                case ast.AnnAssign(target=ast.Attribute(value=ast.Name(id=target), attr=name), annotation=hint):
                    if target != own:
                        continue
                    if name.startswith("__") and not name.endswith("__"):
                        name = f"_{cls.__name__.lstrip('_')}{name}"  # Python's name mangling
                    yield name, _evaluate(cls, name, ast.unparse(hint), scope)


def _source_of(function: Callable[..., Any]) -> ast.FunctionDef | None:
    """The function's AST, or None if it has no source or the file changed since the import."""
    try:
        (tree,) = parse_source(dedent(inspect.getsource(function))).body
    except (OSError, SyntaxError, ValueError):
        return None
    return tree if isinstance(tree, ast.FunctionDef) and tree.name == function.__name__ else None


def _evaluate(cls: type, name: str, hint: Any, scope: dict[str, Any]) -> Any:
    """Evaluate an annotation from the application's own source, and the quoted names in it."""
    try:
        return evaluate({name: hint}, scope, scope)[name]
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
