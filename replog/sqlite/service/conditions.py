"""Finds the columns by which a write can look its rows up. The input is a shape (`cost`)."""

from __future__ import annotations

import re
from typing import Final

_DEPTH_MAX: Final = 8
_COLUMNS: Final = r"([\w.]+|\([\w., ]+\))"
_EQUALITY: Final = re.compile(rf"{_COLUMNS} ?(?:=|\bin\b|\bis \?)|\? ?==? ?{_COLUMNS}$")


def fixed_columns(shape: str) -> set[str]:
    """Return the columns that every alternative of the `WHERE` clause tests for equality."""
    _, *conditions = _split(_split(shape.rstrip("; "), "returning")[0], "where")
    return _fixed_by(conditions[0], 0) if conditions else set()


def _fixed_by(condition: str, depth: int) -> set[str]:
    if depth > _DEPTH_MAX:
        return set()
    if len(parts := _split(condition, "or")) > 1:
        return set.intersection(*[_fixed_by(each, depth + 1) for each in parts])
    if len(parts := _split(condition, "and")) > 1:
        return {column for each in parts for column in _fixed_by(each, depth + 1)}
    if found := _EQUALITY.match(condition):
        return {*re.findall(r"\w+\b(?!\.)", found[1] or found[2])}
    is_group = condition.startswith("(") and condition.endswith(")")
    return _fixed_by(condition[1:-1].strip(), depth + 1) if is_group else set()


def _split(text: str, keyword: str) -> list[str]:
    """Split the text wherever the keyword is outside of parentheses."""
    parts, start, depth = [], 0, 0
    for found in re.finditer(rf"[()]|\b{keyword}\b", text):
        if found[0] != keyword:
            depth += 1 if found[0] == "(" else -1
        elif depth == 0:
            parts.append(text[start : found.start()].strip())
            start = found.end()
    return [*parts, text[start:].strip()]
