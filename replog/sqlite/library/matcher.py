"""Searches for a pattern of `re`, with a count of steps that no timing or cache affects.

The search explores pairs of an instruction and a position, and visits none twice. Most patterns
look only at the characters next to the position. For those, the matcher advances all alternatives
together and caches each move (a lazy DFA), so a character usually costs one dictionary lookup.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable
from importlib import import_module
from typing import Any, Final

from replog.sqlite.library.caller import Caller

_parser: Final = import_module("re._parser")
_compiler: Final = import_module("re._compiler")
_STEPS_PER_STATE: Final = 25
_STATES_PER_CHARGE: Final = 256
_STATES_MAX: Final = 1 << 18
"""Bounds the memory of a search."""
_Marks = tuple[int, ...]
"""The start and the end of each group, or -1."""
_Thread = tuple[int, tuple[int, ...]]
"""One alternative: its next instruction, and the iterations of the enclosing loops."""
_THREADS_MAX: Final = 4096
"""Bounds the time for an uncached move, which costs no steps because the nodes' caches differ."""
_CACHED_MAX: Final = 1 << 14
"""The cache starts over when it holds this many threads and moves."""
_CHARACTERS_PER_CHARGE: Final = 4096


class _Frontier:
    """The alternatives that are alive at a position of the text."""

    __slots__ = ("behind", "last_moves", "moves", "threads")

    def __init__(self, threads: frozenset[_Thread], behind: str) -> None:
        self.threads, self.behind = threads, behind
        self.moves: dict[str, _Frontier] = {}
        self.last_moves: dict[str, _Frontier] = {}
        """The last character of a text is special, because of `$`."""


_FOUND: Final = _Frontier(frozenset(), "")


def _stand_in(character: str) -> str:
    """Return one of four characters, which no anchor can tell from the given one."""
    if character.isalnum() or character == "_":
        return "a" if character.isascii() else "é"
    return "\n" if character == "\n" else " "


class Matcher:
    """A pattern as a graph of instructions. Each names its successors by their numbers."""

    def __init__(self, tree: Any) -> None:
        self._code: list[tuple[Any, ...]] = [("accept",)]
        self._referenced: set[int] = set()
        """Only the marks of these groups are kept, since each multiplies the states."""
        self._unset = (-1,) * 2 * tree.state.groups
        self._threads, self._threads_per_instruction = 0, 1
        self._start = self._add("scan", self._compile(tree, tree.state.flags, 0))
        looks_far = any(kind in ("atomic", "look", "again", "if") for kind, *_ in self._code)
        self._caches_moves = not looks_far and self._threads <= _THREADS_MAX
        self._frontiers: dict[tuple[frozenset[_Thread], str], _Frontier] = {}
        self._cached = 0

    def _add(self, *instruction: object) -> int:
        self._code.append(instruction)
        self._threads += self._threads_per_instruction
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
                outside = self._threads_per_instruction
                self._threads_per_instruction *= 1 + (least if most == _parser.MAXREPEAT else most)
                loop = self._add()
                first = self._compile(body, flags, loop)
                self._threads_per_instruction = outside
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
        first = frozenset([(self._start, ())])
        if not self._caches_moves:
            return self._run(first, 0, self._unset, text, caller)[0] is not None
        frontier, last = self._frontier(first, ""), text[-1:]
        caller.charge(len(text))
        for start in range(0, len(text) - 1, _CHARACTERS_PER_CHARGE):
            caller.charge(0)  # raises if the statement must end
            for character in text[start : min(start + _CHARACTERS_PER_CHARGE, len(text) - 1)]:
                frontier = frontier.moves.get(character) or self._move(frontier, character, caller, is_last=False)
                if frontier is _FOUND:
                    return True
        return (frontier.last_moves.get(last) or self._move(frontier, last, caller, is_last=True)) is _FOUND

    def _move(self, origin: _Frontier, character: str, caller: Caller, *, is_last: bool) -> _Frontier:
        """Advance over a character by searching a text that has only it and its neighbours."""
        text, at = origin.behind + character + ("" if is_last else " "), len(origin.behind)
        stop = sys.maxsize if is_last else at + 1
        found, threads = self._run(origin.threads, at, self._unset, text, caller, stop=stop)
        target = _FOUND if found else self._frontier(frozenset(threads), _stand_in(character))
        (origin.last_moves if is_last else origin.moves)[character] = target
        self._cached += 1
        return target

    def _frontier(self, threads: frozenset[_Thread], behind: str) -> _Frontier:
        if self._cached > _CACHED_MAX:
            self._frontiers, self._cached = {}, 0
        if (frontier := self._frontiers.get((threads, behind))) is None:
            frontier = self._frontiers[threads, behind] = _Frontier(threads, behind)
            self._cached += len(threads)
        return frontier

    def _run_inner(self, start: int, at: int, marks: _Marks, text: str, caller: Caller) -> tuple[int, _Marks] | None:
        return self._run([(start, ())], at, marks, text, caller, is_inner=True)[0]

    def _run(
        self,
        threads: Iterable[_Thread],
        at: int,
        marks: _Marks,
        text: str,
        caller: Caller,
        *,
        stop: int = sys.maxsize,
        is_inner: bool = False,
    ) -> tuple[tuple[int, _Marks] | None, set[_Thread]]:
        """Return the end of the first match, and the threads that reached the position `stop`."""
        pending = [(number, at, counts, marks) for number, counts in threads]
        steps = 0 if self._caches_moves else _STEPS_PER_STATE
        seen: set[object] = set()
        stopped: set[_Thread] = set()
        while pending:
            number, at, counts, marks = state = pending.pop()
            if state in seen:
                continue
            if at >= stop:
                stopped.add((number, counts))
                continue
            if not len(seen) % _STATES_PER_CHARGE:
                caller.charge(steps * (_STATES_PER_CHARGE if seen else 1))
                if len(pending) > _STATES_MAX:
                    caller.refuse("a regular expression that needs too much memory for this text: simplify it")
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
                    pending += leave + stay if is_greedy and is_inner else stay + leave
                case "enter", then:
                    pending.append((then, at, (*counts, 0), marks))
                case "fork", branches:
                    pending += [(then, at, counts, marks) for then in branches]
                case "mark", group, side, then:
                    if group in self._referenced:
                        marks = (*marks[: 2 * group + side], at, *marks[2 * group + side + 1 :])
                    pending.append((then, at, counts, marks))
                case "atomic", first, then:
                    if inner := self._run_inner(first, at, marks, text, caller):
                        pending.append((then, inner[0], counts, inner[1]))
                case "look", first, behind, must_match, then:
                    inner = self._run_inner(first, at - behind, marks, text, caller) if at >= behind else None
                    if bool(inner) == must_match:
                        pending.append((then, at, counts, inner[1] if inner else marks))
                case "again", group, fold, then:
                    begin, end = marks[2 * group : 2 * group + 2]
                    if end >= 0 and fold(text[begin:end]) == fold(text[at : at + end - begin]):
                        pending.append((then, at + end - begin, counts, marks))
                case "if", group, then, otherwise:
                    pending.append((then if marks[2 * group + 1] >= 0 else otherwise, at, counts, marks))
                case _:
                    return (at, marks), stopped
        return None, stopped
