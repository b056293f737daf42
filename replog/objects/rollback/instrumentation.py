"""Recompiles a function so that its calls, attributes and subscripts go through a guard.

=====================  ===================================
the source             becomes
=====================  ===================================
``f(x)``               ``guard.call(f, x)``
``a.b``, ``a[b]``      ``guard.view(a).b``, ``guard.view(a)[b]``, also as targets
``a.b += x``           ``guard.updated_view(a).b += guard.merged(x)``
``name += x``          ``guard.check_update(name)``, and then the statement
``[x]``, ``{x: y}``    ``guard.created([x])``, likewise for sets and comprehensions
``with x``             ``with guard.opaque_use(x)``, likewise for a class pattern's subject
=====================  ===================================

The whole module is compiled, and never run. That preserves scopes and the mangling of private
names. The original function is not changed. See `replog.objects.rollback.dry_run` for the guard.
"""

from __future__ import annotations

import ast
import linecache
from collections import Counter
from functools import lru_cache
from types import CodeType, FunctionType
from typing import Any, Final

from replog.text.source import nested_code, parse_source, without_warnings

_GUARD: Final = "<the guard of a dry run>"
"""A constant that stands for the guard, so that the function needs no new variable."""


def instrumented_code(function: FunctionType, guard: object) -> CodeType | None:
    """None if the function's source is missing, or has been edited since it was loaded."""
    code = function.__code__
    linecache.checkcache(code.co_filename)
    source = "".join(linecache.getlines(code.co_filename, function.__globals__))
    found = _compiled(source, code.co_filename).get(code)
    return _with_guard(found, guard) if found is not None and found.co_freevars == code.co_freevars else None


@lru_cache(maxsize=32)
def _compiled(source: str, filename: str) -> dict[CodeType, CodeType]:
    """The instrumented code of each function, by its plain code."""
    try:
        with without_warnings():
            tree = parse_source(source)
            plain = _by_position(compile(tree, filename, "exec", dont_inherit=True))
            tree = ast.fix_missing_locations(_Instrumenter().visit(tree))
            instrumented = _by_position(compile(tree, filename, "exec", dont_inherit=True))
    except (SyntaxError, ValueError, TypeError, RecursionError):
        return {}
    return {code: instrumented[position] for position, code in plain.items() if position in instrumented}


def _by_position(module: CodeType) -> dict[tuple[str, int], CodeType]:
    """Two lambdas in one line cannot be told apart, and are left out."""
    found = [((each.co_qualname, each.co_firstlineno), each) for each in nested_code(module)]
    counts = Counter(position for position, _ in found)
    return {position: each for position, each in found if counts[position] == 1}


def _with_guard(code: CodeType, guard: object) -> CodeType:
    constants = [
        _with_guard(each, guard) if type(each) is CodeType else guard if type(each) is str and each == _GUARD else each
        for each in code.co_consts
    ]
    return code.replace(co_consts=tuple(constants))


def _guarded(method: str, first: ast.expr, *others: ast.expr) -> ast.Call:
    call = ast.Call(ast.Attribute(ast.Constant(_GUARD), method, ast.Load()), [first, *others], [])
    for node in (call, call.func):
        ast.copy_location(node, first)
    return call


class _Instrumenter(ast.NodeTransformer):
    def visit(self, node: ast.AST) -> Any:
        if isinstance(node, ast.pattern):
            return node  # the grammar allows no calls here
        self.generic_visit(node)
        match node:
            case ast.Call(ast.Name("super"), [], []):
                pass  # it finds its arguments in the calling frame
            case ast.Call():
                call = _guarded("call", node.func, *node.args)
                call.keywords = node.keywords
                return call
            case ast.Attribute() | ast.Subscript():
                node.value = _guarded("view", node.value)
            case ast.AugAssign(ast.Name(name)):
                node.value = _guarded("merged", node.value)
                check = _guarded("check_update", ast.copy_location(ast.Name(name, ast.Load()), node))
                return [ast.copy_location(ast.Expr(check), node), node]
            case ast.AugAssign(ast.Attribute(ast.Call(args=[owner])) | ast.Subscript(ast.Call(args=[owner])) as target):
                target.value, node.value = _guarded("updated_view", owner), _guarded("merged", node.value)
            case ast.List(ctx=ast.Load()) | ast.Dict() | ast.Set() | ast.ListComp() | ast.DictComp() | ast.SetComp():
                return _guarded("created", node)
            case ast.withitem():
                node.context_expr = _guarded("opaque_use", node.context_expr)
            case ast.Match() if any(_reads_attributes(each.pattern) for each in node.cases):
                node.subject = _guarded("opaque_use", node.subject)
        return node


def _reads_attributes(pattern: ast.pattern) -> bool:
    return any(isinstance(each, ast.MatchClass) and (each.patterns or each.kwd_attrs) for each in ast.walk(pattern))
