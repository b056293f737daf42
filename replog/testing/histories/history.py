"""A history: the timed requests and responses of concurrent clients, and its file format.

A history file is JSON lines, one operation on each line, in any order::

    {"client": "c1", "key": "x", "kind": "put", "args": ["v1"], "start": 0.10, "end": 0.25}
    {"client": "c2", "key": "x", "kind": "get", "result": "v1", "start": 0.12, "end": 0.30}
    {"client": "c3", "key": "x", "kind": "cas", "args": ["v1", "v2"], "start": 0.3, "end": null}

- ``client``: text or a number. A client has one operation at a time.
- ``key``: text. Operations on different keys are independent.
- ``kind``: get, put (args: value), delete, cas (args: expected, new; result: true or false) or
  append (args: text).
- ``result``: the response that the client got. null for a get of a key that is not there.
- ``start``, ``end``: time of the call and of the response, in any unit. null: no response came.
- ``outcome``: ``ok`` is done, with this result. ``refused`` is certainly not done. ``unknown`` may
  have been done at any time after `start`. Without the field it is ``ok`` if there is an end, else
  ``unknown``.
- ``index``: optional, the log index of a write or the read index of a read. Only
  `replog.testing.histories.index_check` uses it.

``replog.testing check`` also reads files of other tools, see `replog.testing.histories.formats`.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, fields
from enum import Enum
from typing import Any, Final, Literal

from replog.errors import CallerError

Outcome = Literal["ok", "refused", "unknown"]
OUTCOMES: Final = ("ok", "refused", "unknown")
NEVER: Final = math.inf
"""`Operation.end` of an operation that got no response."""


class HistoryMalformed(CallerError):
    """A history is invalid or empty. The message names the line and the field."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One operation of one client. `start` <= `end`, which is `NEVER` without a response."""

    client: str
    key: str
    kind: str
    args: tuple[Any, ...] = ()
    result: Any = None
    start: float
    end: float = NEVER
    outcome: Outcome = "ok"
    index: int | None = None
    """The log index of a write or the read index of a read, if known."""

    def describe(self) -> str:
        """A one-line description, such as `cas('a', 'b') -> True`."""
        call = f"{self.kind}({', '.join(repr(arg) for arg in self.args)})"
        if self.outcome == "ok":
            return call if self.result is None and self.args else f"{call} -> {self.result!r}"
        return f"{call} -> {self.outcome}"


def freeze(value: Any) -> Any:
    """A hashable form of a JSON value, with JSON's equality: 1 and True differ."""
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, bool):
        return ("bool", value)
    if isinstance(value, (list, tuple)):
        return ("list", *(freeze(item) for item in value))
    if isinstance(value, dict):
        return ("dict", *sorted((str(key), freeze(item)) for key, item in value.items()))
    return value


def operation_from_json(value: object, where: str) -> Operation:
    """Raises `HistoryMalformed`, naming `where` and the field."""
    if not isinstance(value, dict):
        raise HistoryMalformed(f"{where}: not a JSON object")
    for name in ("client", "kind", "start"):
        if name not in value:
            raise HistoryMalformed(f"{where}: field {name!r} is missing")
    outcome = value.get("outcome", "ok" if _time(value.get("end"), where, "end") != NEVER else "unknown")
    if outcome not in OUTCOMES:
        raise HistoryMalformed(f"{where}: outcome is {outcome!r}, allowed: {', '.join(OUTCOMES)}")
    start, end = _time(value["start"], where, "start"), _time(value.get("end"), where, "end")
    if abs(start) == NEVER or end < start:
        raise HistoryMalformed(f"{where}: start is {start}, end is {end}; start must be finite and not after end")
    if outcome == "ok" and end == NEVER:
        raise HistoryMalformed(
            f"{where}: outcome is 'ok', but there is no end; without a response the outcome is 'unknown'"
        )
    args = value.get("args", [])
    index = value.get("index")
    return Operation(
        client=str(value["client"]),
        key=str(value.get("key", "")),
        kind=str(value["kind"]),
        args=tuple(args) if isinstance(args, list) else (args,),
        result=value.get("result"),
        start=start,
        end=NEVER if outcome == "unknown" else end,
        outcome=outcome,
        index=index if isinstance(index, int) else None,
    )


def _time(value: object, where: str, field: str) -> float:
    if value is None or (isinstance(value, str) and value.lower() in ("infinity", "inf", "never")):
        return NEVER
    if isinstance(value, bool) or not isinstance(value, (int, float)) or value != value:
        raise HistoryMalformed(f"{where}: {field} is {value!r}, allowed: a number, or null for never")
    return value


def operation_to_json(operation: Operation) -> dict[str, Any]:
    value = {field.name: getattr(operation, field.name) for field in fields(Operation)}
    if operation.index is None:
        del value["index"]
    return value | {"args": list(operation.args), "end": None if operation.end == NEVER else operation.end}


def dump(history: Iterable[Operation]) -> Iterator[str]:
    """The lines of a history file, each with its line end."""
    for operation in history:
        yield json.dumps(operation_to_json(operation)) + "\n"


# --- The results of a check


class Verdict(Enum):
    """The outcome of a linearizability check."""

    LINEARIZABLE = "linearizable"
    NOT_LINEARIZABLE = "not linearizable"
    UNDECIDED = "undecided"
    """The search budget was exhausted. This does not count as a pass."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyResult:
    """The verdict on one key, with its evidence."""

    key: str
    verdict: Verdict
    operations: tuple[Operation, ...]
    """The operations that were searched, by start time, without refused ones."""
    order: tuple[int, ...]
    """The longest linearization that was found, as positions in `operations`.

    It is complete if the key is linearizable.
    """
    blocked: int | None = None
    """If not linearizable: the position of the first operation whose response no order explains."""
    states: tuple[str, ...] = ()
    """If not linearizable: up to eight states that were possible at that point."""
    configurations: int = 0

    def explain(self) -> str:
        """One sentence that says why the key is not linearizable."""
        where = f"key {self.key!r}: " if self.key else ""
        if self.blocked is None:
            return f"{where}{self.verdict.value}"
        operation = self.operations[self.blocked]
        states = ", ".join(self.states)
        return (
            f"{where}no order explains the response that client {operation.client} got between {operation.start} and"
            f" {operation.end}: {operation.describe()}; the state could only be {states}"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckResult:
    """The verdict on a history, and the result for each key."""

    verdict: Verdict
    keys: tuple[KeyResult, ...]
    """Non-linearizable keys first, then undecided ones, then the others by name."""
    left_out: tuple[str, ...] = ()
    """Keys that were not searched to the end, because another one is not linearizable."""

    @property
    def failed(self) -> tuple[KeyResult, ...]:
        """The keys that are not linearizable or are undecided."""
        return tuple(result for result in self.keys if result.verdict is not Verdict.LINEARIZABLE)
