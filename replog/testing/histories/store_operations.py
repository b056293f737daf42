"""Accessors for the operations that `store_model` describes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from replog.testing.histories.history import Operation


def has_written(operations: Sequence[Any], results: Sequence[Any]) -> bool:
    """Whether any of them has changed something."""
    for operation, result in zip(operations, results, strict=True):
        if operation[0] == "txn":
            if has_written(operation[2] if result[0] else operation[3], result[1]):
                return True
        elif operation[0] == "put" or (operation[0] == "delete" and result):
            return True
    return False


def leases_of(operation: Operation) -> set[int]:
    match operation.kind:
        case "renew" | "revoke":
            return {operation.args[0]}
        case "put":
            return set(operation.args[2:])
        case "txn":
            return leases_in((*operation.args[1], *operation.args[2]))
        case "watch":
            return {item[5] for item in operation.result[1] if item[1] is not None} - {0}
    return set()


def leases_in(operations: Iterable[Sequence[Any]]) -> set[int]:
    found: set[int] = set()
    for operation in operations:
        if operation[0] == "txn":
            found |= leases_in((*operation[2], *operation[3]))
        elif operation[0] == "put":
            found |= set(operation[3:])
    return found


def error_of(operation: Operation) -> str:
    """The name of the error that was the answer."""
    return operation.result if isinstance(operation.result, str) else ""


def revision_of(operation: Operation) -> int:
    """The one that the answer names, or 0."""
    result = operation.result
    if isinstance(result, tuple) and result:
        result = result[0]
    return result if isinstance(result, int) and operation.kind != "renew" else 0


def place_of(operation: Operation) -> str:
    return f"client {operation.client}, start {operation.start}"


def as_tuples(value: Any) -> Any:
    """JSON's lists as tuples."""
    return tuple(map(as_tuples, value)) if isinstance(value, (list, tuple)) else value
