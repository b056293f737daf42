"""Compares the Python API of a release with the present one, by griffe's rules.

The release is read from its source. The present API is read from the imported objects, because lazy
exports exist only at run time.
"""

import contextlib
import functools
import inspect
import pkgutil
import re

import griffe

from replog.objects.copying import without_collections

_PUBLIC_MODULES = (
    "replog",
    *(f"replog.{name}" for name in ("blocking", "client", "errors", "kv", "kv.commands", "kv.errors", "objects")),
    *(f"replog.{name}" for name in ("raft", "statemachine", "testing", "testing.histories", "testing.shell", "wal")),
)
_PROTOCOL_METHODS = {"__init__", "__enter__", "__exit__", "__aenter__", "__aexit__", "__iter__", "__aiter__", "__len__"}


@functools.cache
def load(tree):
    with without_collections():
        return griffe.load("replog", search_paths=[tree], allow_inspection=False, try_relative_path=False)


def _find(package, path):
    with contextlib.suppress(KeyError, griffe.AliasResolutionError):
        found = package.modules_collection[path]
        return found.final_target if found.is_alias else found
    return None


def public_paths(package, tree):
    """Every path that the docs or an example use, and what those and the public modules export."""
    paths = set()
    for name in (*_PUBLIC_MODULES, *_mentioned(tree)):
        if (module := _find(package, name)) is not None and module.is_module:
            own = [each for each, member in module.members.items() if not member.is_alias and member.is_class]
            paths |= {f"{name}.{each}" for each in module.exports or (own if name.endswith("errors") else ())}
    return sorted(path for path in paths | _mentioned(tree) if _find(package, path) is not None)


def public_object_filter(tree):
    """Return a function that tells whether a dotted path leads to a public object of `tree`.

    The path itself may be internal: tests often import a public class from its defining module.
    """
    package = load(tree)
    public = {_find(package, path).path for path in public_paths(package, tree)}
    return lambda path: (found := _find(package, path)) is not None and found.path in public


def _mentioned(tree):
    paths = set()
    pages = [tree / "README.md", *tree.glob("docs/**/*.md")]
    programs = [path.read_text(encoding="utf-8") for path in tree.glob("examples/*.py")]
    for text in (*programs, *(page.read_text(encoding="utf-8") for page in pages)):
        paths |= set(re.findall(r"\breplog(?:\.\w+)+", text))
        for module, names in re.findall(r"from (replog[\w.]*) import (\([^)]*|.*)", text):
            paths |= {module, *(f"{module}.{name}" for name in re.findall(r"\w+", names))}
    return paths


def breakages(old, tree, present):
    """What `present` has broken of the API of `old`, as ``{path: explanation}``."""
    before, after = griffe.Module("api"), griffe.Module("api")
    paths = dict(enumerate(public_paths(old, tree)))
    for number, path in paths.items():
        name, released = f"n{number}", _find(old, path)
        before.set_member(name, _from_source(name, released))
        with contextlib.suppress(ImportError, AttributeError):
            after.set_member(name, _from_object(before[name], pkgutil.resolve_name(path), present))
    found = {}
    for breakage in griffe.find_breaking_changes(before, after):
        _, name, *member = breakage.obj.path.split(".")
        parameter = next((v for v in (breakage.old_value, breakage.new_value) if isinstance(v, griffe.Parameter)), None)
        path = ".".join([paths[int(name[1:])], *member]) + (f"({parameter.name})" if parameter else "")
        found[path] = breakage.kind.value
    return found


def _function(name, parameters):
    """`parameters`: name, kind and whether it is optional. Defaults and private ones may change."""
    made = (
        griffe.Parameter(each, kind=kind, default="..." if optional else None)
        for each, kind, optional in parameters
        if not each.startswith("_")
    )
    return griffe.Function(name, parameters=griffe.Parameters(*made))


def _from_source(name, released):
    if released.is_function:
        return _function(name, ((each.name, each.kind, not each.required) for each in released.parameters))
    if not released.is_class:
        return griffe.Attribute(name)
    cls = griffe.Class(name)
    for each, member in released.all_members.items():
        if not each.startswith("_") or each in _PROTOCOL_METHODS:
            cls.set_member(each, _from_source(each, member.final_target if member.is_alias else member))
    return cls


_KINDS = {
    inspect.Parameter.POSITIONAL_ONLY: griffe.ParameterKind.positional_only,
    inspect.Parameter.POSITIONAL_OR_KEYWORD: griffe.ParameterKind.positional_or_keyword,
    inspect.Parameter.VAR_POSITIONAL: griffe.ParameterKind.var_positional,
    inspect.Parameter.KEYWORD_ONLY: griffe.ParameterKind.keyword_only,
    inspect.Parameter.VAR_KEYWORD: griffe.ParameterKind.var_keyword,
}


def _from_object(released, value, present):
    """The counterpart of `released`, which comes from `_from_source`."""
    value = getattr(value, "__func__", value)  # of a class method or a static method
    if released.is_function and callable(value):
        parameters = inspect.signature(value).parameters.values()
        variadic = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
        return _function(
            released.name,
            ((p.name, _KINDS[p.kind], p.default is not p.empty or p.kind in variadic) for p in parameters),
        )
    if not (released.is_class and inspect.isclass(value)):
        return griffe.Attribute(released.name)
    cls = griffe.Class(released.name)
    source = _find(present, f"{value.__module__}.{value.__qualname__}")
    for name, member in released.members.items():
        try:
            found = _constructor(value) if name == "__init__" else inspect.getattr_static(value, name)
            cls.set_member(name, _from_object(member, found, present))
        except AttributeError:
            if source is not None and name in source.all_members and "instance-attribute" in source[name].labels:
                cls.set_member(name, griffe.Attribute(name))
    return cls


def _constructor(cls):
    """`cls.__init__`, or a stand-in with its signature if msgspec has generated it."""
    if inspect.isfunction(cls.__init__):
        return cls.__init__

    def stand_in(self): ...

    parameters = [*inspect.signature(stand_in).parameters.values(), *inspect.signature(cls).parameters.values()]
    stand_in.__signature__ = inspect.Signature(parameters)
    return stand_in
