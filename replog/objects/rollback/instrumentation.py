"""Recompiles a function so that its calls, attributes and subscripts go through a guard.

=====================  ===================================
the source             becomes
=====================  ===================================
``f(x)``               ``guard.call(f, x)``
``a.b``, ``a[b]``      ``guard.view(a).b``, ``guard.view(a)[b]``, also as targets
``a.b += x``           ``guard.updated_view(a).b += guard.merged(x)``
``name += x``          ``guard.check_update(name)``, and then the statement
``[x]``, ``{x: y}``    ``guard.created([x])``, likewise for sets and comprehensions
``a + b``              ``guard.operate("add", a, b)``, likewise for ``- * % | & ^``
``with x``             ``with guard.managed(x)``
``match x``            ``match guard.matched(x, ...)``, with what its class patterns read
``def f(**named)``     begins with ``guard.created(named)``
=====================  ===================================

The whole module is compiled, and never run. That preserves scopes and the mangling of private
names. The original function is not changed. See `replog.objects.rollback.dry_run` for the guard.
"""

from __future__ import annotations

import ast
import linecache
from collections import Counter
from collections.abc import Iterator
from functools import lru_cache
from types import CodeType, FunctionType
from typing import Any, Final

from replog.text.source import nested_code, parse_source, without_warnings

_GUARD: Final = "<the guard of a dry run>"
"""A constant that stands for the guard, so that the function needs no new variable."""
_OPERATORS: Final = {
    ast.Add: "add",
    ast.Sub: "sub",
    ast.Mult: "mul",
    ast.Mod: "mod",
    ast.BitOr: "or_",
    ast.BitAnd: "and_",
    ast.BitXor: "xor",
}
"""The operators that can create a container or format a string, named as in `operator`."""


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
                node.value = _merged(node)
                check = _guarded("check_update", ast.copy_location(ast.Name(name, ast.Load()), node))
                return [ast.copy_location(ast.Expr(check), node), node]
            case ast.AugAssign(ast.Attribute(ast.Call(args=[owner])) | ast.Subscript(ast.Call(args=[owner])) as target):
                target.value, node.value = _guarded("updated_view", owner), _merged(node)
            case ast.List(ctx=ast.Load()) | ast.Dict() | ast.Set() | ast.ListComp() | ast.DictComp() | ast.SetComp():
                return _guarded("created", node)
            case ast.withitem():
                node.context_expr = _guarded("managed", node.context_expr)
            case ast.Match():
                reads = [read for each in node.cases for read in _attribute_reads(each.pattern)]
                node.subject = _guarded("matched", node.subject, *reads)
            case ast.BinOp(left, operator, right) if type(operator) in _OPERATORS:
                symbol = ast.copy_location(ast.Constant(_OPERATORS[type(operator)]), node)
                return _guarded("operate", symbol, left, right)
            case ast.FunctionDef(args=ast.arguments(kwarg=ast.arg(name) as named)):
                note = _guarded("created", ast.copy_location(ast.Name(name, ast.Load()), named))
                node.body.insert(0, ast.copy_location(ast.Expr(note), named))
        return node


def _merged(node: ast.AugAssign) -> ast.Call:
    return _guarded("formatted" if isinstance(node.op, ast.Mod) else "merged", node.value)


def _attribute_reads(pattern: ast.pattern) -> Iterator[ast.expr]:
    """For each class pattern: its class, the number of its positions, and its keywords."""
    for each in ast.walk(pattern):
        if isinstance(each, ast.MatchClass) and (each.patterns or each.kwd_attrs):
            counted = [ast.Constant(len(each.patterns)), *map(ast.Constant, each.kwd_attrs)]
            yield ast.Tuple([each.cls, *counted], ast.Load())
