r"""`REGEXP`, with the syntax of Python's `re`, as in Django and SQLAlchemy.

A search of `re` cannot be interrupted, and holds the interpreter's lock. With a pattern such as
`^(\w+ ?)*$`, one sentence would stop the node for years. So `re` gets only the searches whose worst
case is short. The others run in `Matcher`, which counts its steps and can be interrupted.
"""

from __future__ import annotations

import re
from functools import lru_cache
from importlib import import_module
from typing import Any, Final

from replog.sqlite.budget import BYTES_PER_STEP
from replog.sqlite.library.caller import Caller
from replog.sqlite.library.matcher import Matcher
from replog.text.source import without_warnings

_parser: Final = import_module("re._parser")
_COMPARISONS_MAX: Final = 1 << 26


def regexp(caller: Caller, pattern: str, value: object) -> bool:
    text = str(value)
    try:
        search = _plan(pattern, 1 << len(text).bit_length())
    except re.error as error:
        caller.refuse(f"an invalid regular expression: {error}")
    caller.charge(len(text) // BYTES_PER_STEP)
    if isinstance(search, Matcher):
        return search.occurs_in(text, caller)
    return search.search(text) is not None


@lru_cache(maxsize=128)
def _plan(pattern: str, length_max: int) -> re.Pattern[str] | Matcher:
    with without_warnings():  # "possible nested set" would fail a command on the nodes with `-W error`
        compiled, tree = re.compile(pattern), _parser.parse(pattern)
    items = [*tree]
    is_anchored = items[:1] == [(_parser.AT, _parser.AT_BEGINNING)] and not compiled.flags & re.MULTILINE
    if items and items[-1][0] is _parser.MAX_REPEAT and _count_paths(items[-1][1][2], length_max) == 1:
        items.pop()  # nothing can fail after it, so it never backtracks
    comparisons = (1 if is_anchored else length_max) * _count_paths(items, length_max) * max(1, tree.getwidth()[0])
    return compiled if comparisons < _COMPARISONS_MAX else Matcher(tree)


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
