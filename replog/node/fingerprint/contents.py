"""The checksum and the imports of one piece of source code or bytecode."""

from __future__ import annotations

import ast
import dis
import re
from collections.abc import Iterable, Iterator
from hashlib import sha256
from types import CodeType
from typing import Any, Final, NamedTuple

from replog.text.source import nested_code, parse_source, without_warnings

_IMPORT_CALL: Final = re.compile(rb"""(?:import_module|__import__)\(\s*["']([\w.]+)["']""")
_BLOCKS: Final = ("body", "handlers", "cases", "orelse", "finalbody")
_LITERALS: Final = (str, bytes, float, complex, bool, type(None))


class Contents(NamedTuple):
    checksum: str
    imports: tuple[str, ...] = ()
    """Dotted names, which may be relative. `from a import b` gives `a.b`, whatever `b` is."""
    classes: frozenset[str] = frozenset()
    """The names in its `class` statements, if it has source."""
    eager_imports: tuple[str, ...] = ()
    """The imports that are certain to have run once the module is loaded, if it has source."""


_parsed: Final[dict[str, Contents]] = {}


def checksum(*words: str) -> str:
    return sha256(ascii(words).encode()).hexdigest()


def source_checksum(source: bytes) -> str:
    """A checksum that ignores the kind of line endings and a byte order mark."""
    return sha256(b"\n".join(source.removeprefix(b"\xef\xbb\xbf").splitlines())).hexdigest()


def of_source(source: bytes) -> Contents:
    key = source_checksum(source)
    if key not in _parsed:
        try:
            with without_warnings():
                body = parse_source(source).body
                statements = list(_statements(body))
        except (SyntaxError, ValueError, RecursionError):
            body, statements = [], []
        imports = (*_imports(statements), *(name.decode() for name in _IMPORT_CALL.findall(source)))
        classes = frozenset(each.name for each in statements if isinstance(each, ast.ClassDef))
        _parsed[key] = Contents(key, imports, classes, tuple(_imports(body)))
    return _parsed[key]


def _statements(block: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """All nested statements, except those for type checkers, whose imports a node may lack."""
    for statement in block:
        match statement:
            case ast.If(test=ast.Name(id="TYPE_CHECKING") | ast.Attribute(attr="TYPE_CHECKING")):
                yield from _statements(statement.orelse)
            case _:
                yield statement
                for name in _BLOCKS:
                    if inner := getattr(statement, name, None):
                        yield from _statements(inner)


def _imports(statements: Iterable[ast.AST]) -> Iterator[str]:
    for each in statements:
        if isinstance(each, ast.Import):
            yield from (alias.name for alias in each.names)
        elif isinstance(each, ast.ImportFrom):
            yield from (_dotted(each.level, each.module, alias.name) for alias in each.names)


def _dotted(level: int, *names: str | None) -> str:
    return "." * level + ".".join(filter(None, names))


def of_bytecode(code: CodeType) -> Contents:
    imports: list[str] = []
    for each in nested_code(code):
        steps = [step for step in dis.get_instructions(each) if step.opname != "EXTENDED_ARG"]
        for level, names, step in zip(steps, steps[1:], steps[2:], strict=False):
            if step.opname == "IMPORT_NAME":
                imports += (_dotted(level.argval, step.argval, name) for name in names.argval or [""])
    return Contents(constant_checksum(code), tuple(imports))


def constant_checksum(value: Any) -> str:
    """The checksum of a literal or of bytecode, without file names. Other values count as equal."""
    if type(value) is CodeType:
        value = value.co_code, value.co_consts, value.co_names, value.co_varnames, value.co_exceptiontable
    if type(value) is tuple:
        return checksum("tuple", *map(constant_checksum, value))
    if type(value) is frozenset:
        return checksum("set", *sorted(map(constant_checksum, value)))
    return checksum(hex(value) if type(value) is int else ascii(value) if type(value) in _LITERALS else "")
