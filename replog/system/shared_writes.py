"""Finds out whether an exception in a running call could leave shared data half written.

Data is *shared* if it outlives the call: it is reached through a global, or through an argument of
the outermost function. If the call has not written any yet, an exception leaves the data as if the
call had never begun. If no write is still to come, it leaves the data as if the call had returned.
Only between two writes can it do harm.

Recording writes would slow down every call, so they are found in the source, and only for a call
that is about to be interrupted. A write is an assignment, a `del`, a call that is named like a
mutator of the standard containers, or the execution of SQL that changes a database.
Calls of the application's functions are followed by name.
"""

from __future__ import annotations

import ast
import dis
import linecache
import os
import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from replog.system.stacks import Stack, is_of_application, package_of

_MUTATING_METHODS: Final = frozenset(
    {"append", "appendleft", "extend", "extendleft", "insert", "sort", "reverse", "rotate", "move_to_end"}
    | {"add", "update", "setdefault", "subtract", "difference_update", "intersection_update", "__setitem__"}
    | {"pop", "popleft", "popitem", "remove", "discard", "clear", "put", "put_nowait", "acquire", "release"}
    | {"executemany", "executescript"}
)
_MUTATING_SQL: Final = re.compile(r"\s*(insert|replace|update|delete|create|drop|alter)\b", re.IGNORECASE)
_MUTATING_FUNCTIONS: Final = frozenset(
    {"setattr", "delattr", "__setattr__", "setitem", "shuffle", "insort", "insort_left", "insort_right"}
    | {"heapify", "heappush", "heappop", "heappushpop", "heapreplace"}
)
"""These change their first argument."""
_SELECTORS: Final = frozenset({"getattr", "vars", "next", "min", "max", "cast"})
"""These return a part of an argument. Other library functions count as returning new values."""
_COPIERS: Final = frozenset({"copy", "split", "splitlines", "union", "difference", "intersection", "fetchall"})
_CONSTRUCTORS: Final = ("__init__", "__post_init__")
_COMPREHENSIONS: Final = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_STORES: Final = ("STORE_ATTR", "STORE_SUBSCR", "STORE_SLICE", "STORE_GLOBAL", "DELETE_ATTR", "DELETE_SUBSCR")


class _Sharing(IntEnum):
    PRIVATE = 0
    ITEMS = 1
    """The value is private, but what it contains may be shared, as with `sorted(self.rows)`."""
    SHARED = 2

    @property
    def of_item(self) -> _Sharing:
        return _Sharing.SHARED if self else _Sharing.PRIVATE


_Variables = dict[str, _Sharing]


@dataclass(frozen=True, slots=True, eq=False)
class _Function:
    node: ast.FunctionDef
    path: str
    namespace: dict[str, Any]
    is_method: bool
    outermost: ast.FunctionDef
    """The function in which this one is nested, or else its own node."""

    def has_decorator(self, suffix: str) -> bool:
        return any(_name_of(each).endswith(suffix) for each in self.node.decorator_list)


class Verdict(NamedTuple):
    unfinished: str
    """The place of a write that is still to come after an earlier one; empty if there is none."""
    writers: Stack
    """The frames that have a write ahead. The verdict holds for as long as none of them moves."""


class SharedWrites:
    """Judges the stacks of one function. It caches its work, so that later verdicts are quick."""

    def __init__(self) -> None:
        self._files: dict[str, dict[str, list[_Function]]] = {}
        self._namespaces: dict[str, dict[str, Any]] = {}
        """The globals of the modules in which calls are looked up, by path."""
        self._searched: set[str] = set()
        self._packages: set[str] = set()
        self._definitions: dict[tuple[str, CodeType], _Function | None] = {}
        self._scans: dict[object, _Scan] = {}
        self._positions: dict[tuple[_Scan, int, str], _Position] = {}

    def judge(self, stack: Stack) -> Verdict:
        """`stack` has only the application's frames."""
        # A lambda or a comprehension counts as part of the statement that contains it.
        frames = [(each, line or _last_line(each)) for each, line in reversed(stack) if each.f_code.co_name[0] != "<"]
        self._packages.update(package_of(frame) for frame, _ in frames)
        for frame, _ in frames:
            self._search(frame.f_code.co_filename, frame.f_globals)
        has_written, pending, writers = False, "", []
        scan: _Scan | None = None
        call: ast.Call | None = None
        for depth, (frame, line) in enumerate(frames, 1):
            if (key_of_code := (frame.f_code.co_filename, frame.f_code)) not in self._definitions:
                self._definitions[key_of_code] = self._function_of(frame)
            if (function := self._definitions[key_of_code]) is None:
                if _may_write(frame.f_code):
                    return Verdict(_place(frame.f_code.co_filename, line), [])
                scan = call = None
                continue
            scan = self.scan(function, scan.bind(function, call) if scan is not None else {})
            key = scan, line, frames[depth][0].f_code.co_name if depth < len(frames) else ""
            if (position := self._positions.get(key)) is None:
                position = self._positions[key] = _Position(*key)
            has_written |= bool(position.earlier)
            pending, call = position.later or pending, position.call
            if position.later:
                writers.append((frame, line))
        return Verdict(pending if has_written else "", writers)

    def scan(self, function: _Function, arguments: _Variables) -> _Scan:
        key = function, frozenset(arguments.items())
        if key not in self._scans:
            self._search(function.path, function.namespace)
            self._scans[key] = _Scan(self, function, arguments)
            self._scans[key].run()
        return self._scans[key]

    def named(self, name: str) -> list[_Function]:
        return [each for path in self._namespaces for each in self._functions_in(path).get(name, ())]

    def _search(self, path: str, namespace: dict[str, Any]) -> None:
        """Look up calls in this module too, and in those of the application that it imports."""
        if path in self._searched:
            return
        self._searched.add(path)
        self._namespaces[path] = namespace
        for value in [*namespace.values()]:
            definition = value if issubclass(type(value), type | FunctionType) else type(value)
            module = value if type(value) is ModuleType else sys.modules.get(definition.__module__)
            if module is not None and self.is_followed(module):
                self._namespaces[str(module.__file__)] = vars(module)

    def is_followed(self, module: ModuleType) -> bool:
        """An installed package counts as a library, unless the call is running inside it."""
        package, path = module.__name__.partition(".")[0], vars(module).get("__file__") or ""
        is_library = f"-packages{os.sep}" in path and package not in self._packages
        return path.endswith(".py") and is_of_application(package) and not is_library

    def _functions_in(self, path: str) -> dict[str, list[_Function]]:
        if path not in self._files:
            found = self._files[path] = {}
            namespace = self._namespaces[path]

            def collect(parent: ast.AST, outermost: ast.FunctionDef | None) -> None:
                for node in ast.iter_child_nodes(parent):
                    if isinstance(node, ast.FunctionDef):
                        function = _Function(node, path, namespace, isinstance(parent, ast.ClassDef), outermost or node)
                        found.setdefault(node.name, []).append(function)
                        collect(node, outermost or node)
                    elif not isinstance(node, ast.expr):
                        collect(node, outermost)

            with suppress(SyntaxError, ValueError):
                collect(ast.parse("".join(linecache.getlines(path, namespace))), None)
        return self._files[path]

    def _function_of(self, frame: FrameType) -> _Function | None:
        """None if the source is missing, or if a deployment has replaced it with other lines."""
        code = frame.f_code
        last_line = max(line or 0 for _, _, line in code.co_lines())
        for each in self._functions_in(code.co_filename).get(code.co_name, ()):
            first_line = min((node.lineno for node in each.node.decorator_list), default=each.node.lineno)
            if first_line == code.co_firstlineno and _covers(each.node, last_line):
                return each
        return None


class _Scan:
    """One pass over a function in source order, which finds its writes to shared data."""

    def __init__(self, program: SharedWrites, function: _Function, arguments: _Variables) -> None:
        self.function = function
        self.writes: dict[ast.AST, str] = {}
        """The targets and calls that write, each with the place of the write."""
        self.generators: set[ast.AST] = set()
        """The calls whose writes happen while their result is iterated."""
        self._program = program
        self._result = _Sharing.PRIVATE
        self._yields = False
        self._values: dict[ast.AST, _Sharing] = {}
        self._outer_names: set[str] = set()
        self._methods: dict[str, ast.Attribute] = {}
        """The variables that may hold a bound method, as after `push = self.rows.append`."""
        parameters = [each.arg for each in ast.walk(function.node.args) if isinstance(each, ast.arg)]
        self._variables = dict.fromkeys(parameters, _Sharing.SHARED) | arguments
        if function.node.name in _CONSTRUCTORS and parameters:
            self._variables[parameters[0]] = _Sharing.PRIVATE

    def run(self) -> None:
        self._visit_all(self.function.node.body)

    def bind(self, callee: _Function, call: ast.Call | None) -> _Variables:
        """What is known of the variables with which `callee` begins. All others count as shared."""
        signature = callee.node.args
        names = [each.arg for each in (*signature.posonlyargs, *signature.args)]
        is_closure = callee.node is not callee.outermost and callee.outermost is self.function.outermost
        known = {name: each for name, each in self._variables.items() if is_closure and name not in names}
        if call is None or any(isinstance(each, ast.Starred) for each in call.args):
            return known
        given = call.args
        if callee.is_method and isinstance(call.func, ast.Attribute) and not callee.has_decorator("staticmethod"):
            given = [call.func.value, *given]
        defaults = zip(reversed(names), reversed(signature.defaults), strict=False)
        known |= {name: _Sharing.PRIVATE for name, each in defaults if isinstance(each, ast.Constant)}
        passed = [*zip(names, given, strict=False), *((each.arg, each.value) for each in call.keywords if each.arg)]
        return known | {name: self._values.get(each, _Sharing.SHARED) for name, each in passed}

    def _visit_all(self, nodes: Iterable[ast.AST]) -> _Sharing:
        return max(map(self._visit, nodes), default=_Sharing.PRIVATE)

    def _visit(self, node: ast.AST) -> _Sharing:
        self._values[node] = self._evaluate(node) if isinstance(node, ast.expr) else self._execute(node)
        return self._values[node]

    def _execute(self, node: ast.AST) -> _Sharing:
        match node:
            case ast.FunctionDef() | ast.ClassDef():
                pass
            case ast.Global(names) | ast.Nonlocal(names):
                self._outer_names.update(name for name in names if name not in self._variables)
            case ast.Assign(targets, value):
                self._assign(targets, value)
            case ast.AnnAssign(target, _, ast.expr() as value) | ast.withitem(value, ast.expr() as target):
                self._assign([target], value)
            case ast.AugAssign(target, _, value):
                self._visit(value)
                self._store(target, _Sharing.PRIVATE)
                if isinstance(value, (ast.List, ast.Set, ast.Dict, *_COMPREHENSIONS)):  # it works in place
                    self._write(target, self._visit(target))
            case ast.Delete(targets):
                for target in targets:
                    self._store(target, _Sharing.PRIVATE)
            case ast.For(target, items, body) | ast.comprehension(target, items, body):
                self._store(target, self._visit(items).of_item)
                self._visit_all([*body, *(node.orelse if isinstance(node, ast.For) else ())])
            case ast.Return(ast.expr() as value):
                self._result = max(self._visit(value), self._result)
            case _:
                return self._visit_all(ast.iter_child_nodes(node))
        return _Sharing.PRIVATE

    def _evaluate(self, node: ast.expr) -> _Sharing:
        match node:
            case ast.Name(name):
                return self._variables.get(name, _Sharing.SHARED)
            case ast.Attribute(owner, name):
                sharing = self._visit(owner).of_item
                getters = [each for each in self._program.named(name) if each.has_decorator("property")]
                self._follow(node, ast.Call(node, [], []), getters)
            case ast.Subscript(owner, index):
                self._visit(index)
                sharing = self._visit(owner)
                sharing = min(sharing, _Sharing.ITEMS) if isinstance(index, ast.Slice) else sharing.of_item
            case ast.Call():
                sharing = self._call(node)
            case ast.NamedExpr(target, value):
                self._store(target, sharing := self._visit(value))
            case ast.BoolOp() | ast.IfExp():
                sharing = self._visit_all(ast.iter_child_nodes(node))
            case ast.ListComp() | ast.SetComp() | ast.GeneratorExp() | ast.DictComp():
                self._visit_all([*node.generators, *([node.key] if isinstance(node, ast.DictComp) else ())])
                sharing = min(self._visit(node.value if isinstance(node, ast.DictComp) else node.elt), _Sharing.ITEMS)
            case _:
                sharing = min(self._visit_all(ast.iter_child_nodes(node)), _Sharing.ITEMS)
                if isinstance(node, ast.Yield | ast.YieldFrom):
                    self._yields, self._result = True, max(self._result, sharing)
        return sharing

    def _call(self, node: ast.Call) -> _Sharing:
        given = self._visit_all([*node.args, *node.keywords])
        self._visit(node.func)
        if _name_of(node.func) in ("map", "filter", "reduce") and node.args:
            self._resolve(node, ast.Call(node.args[0], node.args[1:], []), given)
        function = self._methods.get(node.func.id, node.func) if isinstance(node.func, ast.Name) else node.func
        return self._resolve(node, ast.Call(function, node.args, node.keywords), given)

    def _resolve(self, node: ast.Call, call: ast.Call, given: _Sharing) -> _Sharing:
        """Record the writes of `call` at `node`. `given` describes its most shared argument."""
        name = _name_of(call.func)
        owner = call.func.value if isinstance(call.func, ast.Attribute) else None
        module = self.function.namespace.get(owner.id) if isinstance(owner, ast.Name) else None
        callees = self._program.named(name)
        if type(module) is ModuleType:
            owner, callees = None, callees if self._program.is_followed(module) else []
        callees = [each for each in callees if each.is_method == (owner is not None)]
        if name in _MUTATING_FUNCTIONS and call.args:
            self._write(node, self._values[call.args[0]], call.args)
        if owner is not None and (name in _MUTATING_METHODS or _executes_mutating_sql(call)):
            self._write(node, self._values[owner], call.args)
        result = self._follow(node, call, callees)
        if owner is not None:
            is_own_method = bool(callees) and _name_of(owner) == "self"
            sharing = self._values[owner]
            return max(result, min(sharing, _Sharing.ITEMS) if is_own_method or name in _COPIERS else sharing.of_item)
        if name in ("super", "type", "globals"):
            return _Sharing.SHARED
        if callees or name in ("defaultdict", "deepcopy", "len", "range"):
            return result
        return given.of_item if name in _SELECTORS else min(given, _Sharing.ITEMS)

    def _follow(self, node: ast.AST, call: ast.Call, callees: list[_Function]) -> _Sharing:
        result = _Sharing.PRIVATE
        for callee in callees:
            scan = self._program.scan(callee, self.bind(callee, call))
            result = max(result, _Sharing.SHARED if callee.has_decorator("cache") else scan._result)
            if scan.writes:
                self.writes[node] = next(iter(scan.writes.values()))
                if scan._yields:
                    self.generators.add(node)
        return result

    def _assign(self, targets: list[ast.expr], value: ast.expr) -> None:
        match targets, value:
            case [ast.Tuple(names)], ast.Tuple(values) if len(names) == len(values):
                for name, each in zip(names, values, strict=True):
                    self._assign([name], each)
            case _:
                sharing = self._visit(value)
                for target in targets:
                    self._store(target, sharing, [*targets, value])
                    if isinstance(target, ast.Name) and isinstance(value, ast.Attribute):
                        self._methods[target.id] = value

    def _store(self, target: ast.expr, sharing: _Sharing, aliases: Iterable[ast.expr] = ()) -> None:
        match target:
            case ast.Name(name) if name in self._outer_names:
                self._write(target, _Sharing.SHARED, aliases)
            case ast.Name(name):
                self._variables[name] = max(sharing, self._variables.get(name, sharing))
            case ast.Attribute(owner) | ast.Subscript(owner):
                self._visit(target)
                self._write(target, self._values[owner], aliases)
            case ast.Tuple(parts) | ast.List(parts):
                for each in parts:
                    self._store(each, sharing.of_item)

    def _write(self, node: ast.expr, changed: _Sharing, stored: Iterable[ast.expr] = ()) -> None:
        """A variable that is `stored` in shared data is itself shared from then on."""
        if changed is _Sharing.SHARED:
            self.writes[node] = _place(self.function.path, node.lineno)
            self._variables.update({each.id: changed for each in stored if isinstance(each, ast.Name)})


class _Position:
    """Divides the writes of a function at `line`, where it may be calling the function `callee`."""

    def __init__(self, scan: _Scan, line: int, callee: str) -> None:
        self.earlier = self.later = ""
        """The place of a write that may have happened, and of one that may still happen."""
        self._scan, self._line = scan, line
        calls = [each for each in ast.walk(scan.function.node) if isinstance(each, ast.Call) and _covers(each, line)]
        calls = [each for each in calls if callee and _name_of(each.func) == callee]
        self.call = calls[0] if calls else None
        self._divide(scan.function.node.body)

    def _divide(self, block: list[ast.stmt]) -> bool:
        """Returns whether the function may go on after `block`."""
        for statement in block:
            if _covers(statement, self._line):
                if not self._enter(statement):
                    return False
            elif statement.lineno < self._line:
                self._note(earlier=_completed(statement))
            else:
                self._note(later=ast.walk(statement))
            if isinstance(statement, ast.Return):
                return False
        return True

    def _enter(self, statement: ast.stmt) -> bool:
        nodes = [*ast.walk(statement)]
        blocks = [*_blocks(statement)]
        current = next((block for block in blocks if any(_covers(each, self._line) for each in block)), None)
        inside = [node for block in blocks for each in block for node in ast.walk(each)]
        header = [*{*nodes}.difference(inside)]
        if isinstance(statement, ast.For | ast.While):
            once = {*ast.walk(statement.iter)} - self._scan.generators if isinstance(statement, ast.For) else ()
            self._note(earlier=nodes, later=(each for each in nodes if each not in once))
        elif current is None:
            # The callee's own frame tells how far it has come, unless it is called repeatedly.
            repeats = any(isinstance(each, (ast.Lambda, *_COMPREHENSIONS)) for each in header)
            others = [each for each in header if repeats or each is not self.call]
            self._note(earlier=(each for each in others if isinstance(each, ast.Call)), later=[*others, *inside])
        elif isinstance(statement, ast.Try) and current is not statement.body:
            self._note(earlier=inside)
            return self._divide(current)
        else:  # a `finally` block is left out, because it runs after an exception too
            self._note(earlier=header)
            return self._divide(current + statement.orelse if isinstance(statement, ast.Try) else current)
        return True

    def _note(self, earlier: Iterable[ast.AST] = (), later: Iterable[ast.AST] = ()) -> None:
        self.earlier = self.earlier or next(filter(None, map(self._scan.writes.get, earlier)), "")
        self.later = self.later or next(filter(None, map(self._scan.writes.get, later)), "")


def _blocks(node: ast.AST) -> Iterator[list[ast.stmt]]:
    for _, field in ast.iter_fields(node):
        if isinstance(field, list) and field:
            if isinstance(field[0], ast.stmt):
                yield field
            elif isinstance(field[0], ast.ExceptHandler | ast.match_case):
                yield from (each.body for each in field)


def _completed(node: ast.AST) -> Iterator[ast.AST]:
    """The parts of a finished statement that may have run. A branch that returns has not."""
    yield node
    skipped = node.body if isinstance(node, ast.If) and isinstance(node.body[-1], ast.Return) else []
    for child in ast.iter_child_nodes(node):
        if child not in skipped:
            yield from _completed(child)


def _executes_mutating_sql(call: ast.Call) -> bool:
    """Only literal SQL counts, so that a loop of reads from a database stays interruptible."""
    parts = ast.walk(call.args[0]) if _name_of(call.func) == "execute" and call.args else ()
    return any(isinstance(each, ast.Constant) and _MUTATING_SQL.match(str(each.value)) for each in parts)


def _may_write(code: CodeType) -> bool:
    """Without the source, any write may be to shared data."""
    has_store = any(each.opname in _STORES for each in dis.get_instructions(code))
    return has_store or not (_MUTATING_METHODS | _MUTATING_FUNCTIONS).isdisjoint(code.co_names)


def _last_line(frame: FrameType) -> int:
    """The jump at the end of a loop may have no line, so take that of the code before it."""
    return [line for start, _, line in frame.f_code.co_lines() if line and start <= frame.f_lasti][-1]


def _covers(node: ast.stmt | ast.expr, line: int) -> bool:
    return node.lineno <= line <= (node.end_lineno or node.lineno)


def _name_of(node: ast.expr) -> str:
    match node:
        case ast.Name(name) | ast.Attribute(_, name):
            return name
        case ast.Call(function):
            return _name_of(function)
    return ""


def _place(path: str, line: int) -> str:
    return f"{os.path.basename(path)}:{line}"
