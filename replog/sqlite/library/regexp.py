r"""`REGEXP`, with the syntax of Python's `re`, as in Django and SQLAlchemy.

A search of `re` cannot be interrupted, and holds the interpreter's lock. With a pattern such as
`^(\w+ ?)*$`, one sentence would stop the node for years. So `re` gets only the searches whose worst
case is short. The others run in `_Program`, which is slower per character, but remembers where it
has failed, counts its steps, and can be interrupted.
"""

from __future__ import annotations

import re
from functools import lru_cache
from importlib import import_module
from typing import Any, Final

from replog.sqlite.budget import BYTES_PER_STEP
from replog.sqlite.library.caller import Caller

_parser: Final = import_module("re._parser")
_compiler: Final = import_module("re._compiler")
_COMPARISONS_MAX: Final = 1 << 26
_STEPS_PER_STATE: Final = 25
_STATES_PER_CHARGE: Final = 256
_STATES_MAX: Final = 1 << 18
"""Bounds the memory of a search."""
_Marks = tuple[int, ...]
"""The start and the end of each group, or -1."""


def regexp(caller: Caller, pattern: str, value: object) -> bool:
    text = str(value)
    try:
        search = _plan(pattern, 1 << len(text).bit_length())
    except re.error as error:
        caller._refuse(f"an invalid regular expression: {error}")
    caller._charge(len(text) // BYTES_PER_STEP)
    if isinstance(search, _Program):
        return search.occurs_in(text, caller)
    return search.search(text) is not None


@lru_cache(maxsize=256)
def _plan(pattern: str, length_max: int) -> re.Pattern[str] | _Program:
    compiled, tree = re.compile(pattern), _parser.parse(pattern)
    items = [*tree]
    is_anchored = items[:1] == [(_parser.AT, _parser.AT_BEGINNING)] and not compiled.flags & re.MULTILINE
    if items and items[-1][0] is _parser.MAX_REPEAT and _count_paths(items[-1][1][2], length_max) == 1:
        items.pop()  # nothing can fail after it, so it never backtracks
    comparisons = (1 if is_anchored else length_max) * _count_paths(items, length_max) * max(1, tree.getwidth()[0])
    return compiled if comparisons < _COMPARISONS_MAX else _Program(tree)


def _count_paths(items: Any, length: int) -> int:
    """Bound the number of ways in which backtracking can try a parsed pattern at one position."""
    paths = 1
    for kind, value in items or ():
        match kind.name:
            case "MAX_REPEAT" | "MIN_REPEAT" | "POSSESSIVE_REPEAT":
                least, most, body = value
                most = min(most, least + length)
                paths *= (most - least + 1) * _count_paths(body, length) ** min(most, _COMPARISONS_MAX.bit_length())
            case "BRANCH":
                paths *= sum(_count_paths(each, length) for each in value[1])
            case "GROUPREF_EXISTS":
                paths *= max(_count_paths(each, length) for each in value[1:])
            case "SUBPATTERN" | "ASSERT" | "ASSERT_NOT":
                paths *= _count_paths(value[-1], length)
            case "ATOMIC_GROUP":
                paths *= _count_paths(value, length)
            case "GROUPREF":
                paths *= length
    return min(paths, _COMPARISONS_MAX)


class _Program:
    """A pattern as a graph of instructions. Each names its successors by their numbers."""

    def __init__(self, tree: Any) -> None:
        self._code: list[tuple[Any, ...]] = [("accept",)]
        self._referenced: set[int] = set()
        """Only the marks of these groups are kept, since each multiplies the states."""
        self._unset = (-1,) * 2 * tree.state.groups
        self._start = self._add("scan", self._compile(tree, tree.state.flags, 0))

    def _add(self, *instruction: object) -> int:
        self._code.append(instruction)
        return len(self._code) - 1

    def _compile(self, items: Any, flags: int, then: int) -> int:
        """Return the first instruction for `items`, whose last one continues at `then`."""
        for kind, value in reversed([*(items or ())]):
            then = self._compile_item(kind, value, flags, then)
        return then

    def _compile_item(self, kind: Any, value: Any, flags: int, then: int) -> int:
        match kind.name:
            case "MAX_REPEAT" | "MIN_REPEAT":
                least, most, body = value
                loop = self._add()
                first = self._compile(body, flags, loop)
                self._code[loop] = "loop", least, most, kind.name == "MAX_REPEAT", first, then
                return self._add("enter", loop)
            case "POSSESSIVE_REPEAT":
                return self._add("atomic", self._compile_item(_parser.MAX_REPEAT, value, flags, 0), then)
            case "ATOMIC_GROUP":
                return self._add("atomic", self._compile(value, flags, 0), then)
            case "BRANCH":
                return self._add("fork", [self._compile(each, flags, then) for each in reversed(value[1])])
            case "SUBPATTERN":
                group, added, removed, body = value
                flags = _compiler._combine_flags(flags, added, removed)
                return self._add("mark", group, 0, self._compile(body, flags, self._add("mark", group, 1, then)))
            case "ASSERT" | "ASSERT_NOT":
                direction, body = value
                behind = body.getwidth()[0] if direction < 0 else 0
                return self._add("look", self._compile(body, flags, 0), behind, kind.name == "ASSERT", then)
            case "GROUPREF":
                self._referenced.add(value)
                return self._add("again", value, str.lower if flags & re.IGNORECASE else str, then)
            case "GROUPREF_EXISTS":
                self._referenced.add(value[0])
                return self._add("if", value[0], *(self._compile(each, flags, then) for each in value[1:]))
        single = _parser.SubPattern(_parser.State(), [(kind, value)])  # a character or an anchor
        return self._add("match", _compiler.compile(single, flags).match, then)

    def occurs_in(self, text: str, caller: Caller) -> bool:
        return self._run(self._start, 0, self._unset, text, caller) is not None

    def _run(self, start: int, at: int, marks: _Marks, text: str, caller: Caller) -> tuple[int, _Marks] | None:
        """Return the end of the first match. `counts` has the iterations of the enclosing loops."""
        pending: list[tuple[int, int, tuple[int, ...], _Marks]] = [(start, at, (), marks)]
        seen: set[object] = set()
        while pending:
            number, at, counts, marks = state = pending.pop()
            if state in seen:
                continue
            if not len(seen) % _STATES_PER_CHARGE:
                caller._charge(_STEPS_PER_STATE * (_STATES_PER_CHARGE if seen else 1))
                if len(pending) > _STATES_MAX:
                    caller._refuse("a regular expression that needs too much memory for this text: simplify it")
                if len(seen) >= _STATES_MAX:
                    seen.clear()
            seen.add(state)
            match self._code[number]:
                case "match", matches, then:
                    if found := matches(text, at):
                        pending.append((then, found.end(), counts, marks))
                case "scan", then:
                    if at < len(text):
                        pending.append((number, at + 1, counts, marks))
                    pending.append((then, at, counts, marks))
                case "loop", least, most, is_greedy, first, then:
                    outer, count = counts[:-1], counts[-1]
                    # Without an upper limit, all counts from the lower limit on are one state.
                    following = min(count + 1, least) if most == _parser.MAXREPEAT else count + 1
                    stay = [(first, at, (*outer, following), marks)] if count < most else []
                    leave = [(then, at, outer, marks)] if count >= least else []
                    # Any match of the whole pattern will do, and leaving first keeps less pending.
                    pending += leave + stay if is_greedy and start != self._start else stay + leave
                case "enter", then:
                    pending.append((then, at, (*counts, 0), marks))
                case "fork", branches:
                    pending += [(then, at, counts, marks) for then in branches]
                case "mark", group, side, then:
                    if group in self._referenced:
                        marks = (*marks[: 2 * group + side], at, *marks[2 * group + side + 1 :])
                    pending.append((then, at, counts, marks))
                case "atomic", first, then:
                    if inner := self._run(first, at, marks, text, caller):
                        pending.append((then, inner[0], counts, inner[1]))
                case "look", first, behind, must_match, then:
                    inner = self._run(first, at - behind, marks, text, caller) if at >= behind else None
                    if bool(inner) == must_match:
                        pending.append((then, at, counts, inner[1] if inner else marks))
                case "again", group, fold, then:
                    begin, end = marks[2 * group : 2 * group + 2]
                    if end >= 0 and fold(text[begin:end]) == fold(text[at : at + end - begin]):
                        pending.append((then, at + end - begin, counts, marks))
                case "if", group, then, otherwise:
                    pending.append((then if marks[2 * group + 1] >= 0 else otherwise, at, counts, marks))
                case _:
                    return at, marks
        return None
