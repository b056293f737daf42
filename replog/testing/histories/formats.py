"""Reads histories in our own format and in those of Jepsen and Porcupine.

Three forms are known:

- **Operations**: one JSON object for each operation, with a ``start`` (see
  `replog.testing.histories.history`). Names of other tools are understood: ``process`` or
  ``ClientId``, ``f`` or ``op``, ``Call`` and ``Return``, ``Input`` and ``Output``.
- **Events**: one object for each call and each response, in JSON or EDN, as Jepsen writes them. Its
  fields are ``process``, ``type`` (invoke, ok, fail, info), ``f``, ``value``, and ``key`` (or every
  value is ``[key value]``). If all events have a ``time``, it orders them, else their order in the
  file.
- **Lines of jepsen.util** in a log: ``INFO  jepsen.util - 4  :invoke  :cas  [2 4]``. Here a cas
  that fails with its own arguments has compared, and found another value.

Objects come one per line, or all in one array, vector or list. That list may be in an object
under ``history`` or ``operations``. The response ``fail`` means: certainly not done. ``info``, or
no response before the end of the file, means: unknown.

A file without an operation is refused, because there is nothing to check. So is a file that was cut
off in the middle of a line: the missing response could be the one that refutes the history.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from itertools import pairwise
from typing import Any, Final

from replog.testing.histories.edn import EdnMalformed, parse_edn, parse_edn_forms
from replog.testing.histories.history import NEVER, HistoryMalformed, Operation, Outcome, operation_from_json

_Fields = dict[str, Any]
Record = tuple[str, _Fields]
_UTIL_LINE: Final = re.compile(r"INFO\s+jepsen\.util\s+-\s+(\S+)\s+:(invoke|ok|fail|info)\s+:(\w+)\s+(.*)")
_UTIL_BEGINNING: Final = re.compile(r"INFO\s+jepsen\.util\s+-\s+\d+\s+:")
"""How a line about an operation of a client begins."""
_JSON_BEGINNING: Final = re.compile(r"""[\[\s]*\{\s*"[^"]*"\s*:""")
"""How a line begins that is meant as JSON and not as EDN."""
_KINDS: Final = {"read": "get", "write": "put", "r": "get", "w": "put", "set": "put", "compare-and-set": "cas"}
_HISTORY_NAMES: Final = ("history", "operations", "ops", "events")
"""Names under which an object may hold the whole history."""
_NUMBERED_KINDS: Final = {0: "get", 1: "put", 2: "append"}
"""`Input.op` in Porcupine's key-value histories."""
_OUTCOMES: Final[dict[str, Outcome]] = {"ok": "ok", "fail": "refused", "info": "unknown", "compared-and-differs": "ok"}
_ALIASES: Final = {
    "client": ("client", "process", "ClientId", "clientId", "client_id"),
    "kind": ("kind", "f", "op", "Op"),
    "start": ("start", "Call", "call", "invoke_time"),
    "end": ("end", "Return", "return", "return_time"),
    "key": ("key", "Key"),
    "result": ("result", "Output", "output"),
    "outcome": ("outcome",),
    "index": ("index",),
}


def parse(text: str) -> list[Operation]:
    """Parse a history in replog's, Jepsen's or Porcupine's format.

    Raises `HistoryMalformed`, which names the line.
    """
    records = _records(text)
    if not records:
        raise HistoryMalformed(
            f"none of the {len(text.splitlines())} lines holds an operation"
            if text.strip()
            else "it is empty: there is no history to check"
        )
    if any("type" in record and ("process" in record or "client" in record) for _, record in records):
        return _from_events(records)
    return [operation_from_json(_normalise(record), where) for where, record in records]


def _records(text: str) -> list[Record]:
    try:
        whole = json.loads(text)
    except (ValueError, RecursionError):
        whole = None
    if isinstance(whole, (list, dict)):
        return _objects(whole, "item")
    lines = [(f"line {number}", line.strip()) for number, line in enumerate(text.splitlines(), 1)]
    lines = [(where, line) for where, line in lines if line and not line.startswith(("//", "# ", "#!", ";"))]
    if any(_UTIL_LINE.match(line) for _, line in lines):
        return _log_lines(lines)
    records = _json_lines(lines)
    return records if records is not None else _edn_forms(text)


def _json_lines(lines: Sequence[tuple[str, str]]) -> list[Record] | None:
    """The records, or None if the first line is not a JSON object: it may be EDN."""
    records: list[Record] = []
    for where, line in lines:
        try:
            found = json.loads(line)
        except (ValueError, RecursionError) as error:
            if not records and _JSON_BEGINNING.match(line) is None:
                return None
            raise HistoryMalformed(f"{where}: not JSON: {error}. Is the file truncated?") from None
        records += _objects(found, where)
    return records


def _log_lines(lines: Sequence[tuple[str, str]]) -> list[Record]:
    """The lines of jepsen.util in a log. Other lines of the log are passed over."""
    records: list[Record] = []
    for where, line in lines:
        if (match := _UTIL_LINE.match(line)) is not None:
            records.append((where, _util_record(match)))
        elif not line.startswith("INFO") or _UTIL_BEGINNING.match(line) is not None:
            raise HistoryMalformed(f"{where}: incomplete jepsen.util line: {line[:60]!r}")
    return records


def _edn_forms(text: str) -> list[Record]:
    try:
        forms = parse_edn_forms(text)
    except EdnMalformed as error:
        raise HistoryMalformed(f"neither JSON nor EDN: {error}") from None
    records: list[Record] = []
    for line, form in forms:
        if not isinstance(form, (list, dict)):
            raise HistoryMalformed(
                f"line {line}: neither a JSON object, an EDN map nor a jepsen.util line: {str(form)[:60]!r}"
            )
        records += _objects(form, f"line {line}")
    return records


def _objects(found: object, where: str) -> list[Record]:
    """The records in a value: the value itself, or those that it lists, perhaps under a name."""
    if isinstance(found, dict):
        listed = next((found[name] for name in _HISTORY_NAMES if isinstance(found.get(name), list)), None)
        if listed is None:
            return [(where, found)]
        found = listed
    if not isinstance(found, list) or not all(isinstance(item, dict) for item in found):
        raise HistoryMalformed(f"{where}: a list of objects is expected")
    name = "item" if where == "item" else f"{where}, item"
    return [(f"{name} {number}", item) for number, item in enumerate(found, 1)]


def _util_record(match: re.Match[str]) -> _Fields:
    process, event, kind, value_text = match.groups()
    process = process.lstrip(":")
    try:
        value = parse_edn(value_text)
    except EdnMalformed as error:
        raise HistoryMalformed(f"jepsen.util line: neither JSON nor EDN: {error}") from None
    if event == "fail" and kind == "cas" and isinstance(value, list):
        event = "compared-and-differs"
    return {"process": process, "type": event, "f": kind, "value": value}


def _normalise(record: _Fields) -> _Fields:
    """The record with our names for its fields, whatever tool wrote it."""
    # The first alias that is present wins.
    value = {name: record[each] for name, aliases in _ALIASES.items() for each in reversed(aliases) if each in record}
    request = record.get("Input", record.get("input"))
    if isinstance(request, dict):
        lowered = {str(key).lower(): item for key, item in request.items()}
        kind = lowered.get("op", lowered.get("kind", value.get("kind")))
        value["kind"] = _NUMBERED_KINDS.get(kind, kind) if type(kind) is int else kind
        value.setdefault("key", lowered.get("key", ""))
        value["args"] = _arguments(str(value["kind"]).lower(), lowered.get("value", lowered.get("args")))
    elif "args" in record:
        value["args"] = record["args"]
    elif "value" in record:
        value["args"] = _arguments(str(value.get("kind")), record["value"])
    response = value.get("result")
    if isinstance(response, dict) and len(response) == 1:
        value["result"] = next(iter(response.values()))
    value["kind"] = _kind(value.get("kind", "get"))
    if value["kind"] == "get":
        value["args"] = []
    return value


def _kind(kind: Any) -> str:
    name = str(kind).lower()
    return _KINDS.get(name, name)


def _arguments(kind: str, value: Any) -> list[Any]:
    if _kind(kind) in ("get", "delete") or value is None:
        return []
    if _kind(kind) == "cas" and isinstance(value, list):
        return value
    return [value]


def _client(record: _Fields) -> str:
    return str(record.get("process", record.get("client")))


def _from_events(records: Sequence[Record]) -> list[Operation]:
    records = [(where, record) for where, record in records if _client(record) != "nemesis"]
    times = _times(records)
    keyed = _value_holds_key(records)
    running: dict[str, tuple[float, _Fields]] = {}
    operations: list[Operation] = []
    for (where, record), time in zip(records, times, strict=True):
        client = _client(record)
        event = str(record.get("type"))
        if event == "invoke":
            if client in running:
                raise HistoryMalformed(
                    f"{where}: process {client} invokes again before its operation at {running[client][0]} has"
                    " completed"
                )
            running[client] = (time, record)
            continue
        if client not in running:
            raise HistoryMalformed(f"{where}: process {client} has a completion ({event}) without an invocation")
        if event not in _OUTCOMES:
            raise HistoryMalformed(f"{where}: type is {event!r}, allowed: invoke, ok, fail, info")
        start, call = running.pop(client)
        operations.append(_completed(call, record, event, start, time, keyed))
    for start, call in running.values():
        operations.append(_completed(call, call, "info", start, NEVER, keyed))
    return sorted(operations, key=lambda operation: operation.start)


def _times(records: Sequence[Record]) -> Sequence[float]:
    """The times of the records, or their positions in the file if not all have a time.

    Times may be so coarse that several are equal. If the records are in the order of their times,
    the positions in the file are used then, too: only they tell the equal ones apart.
    """
    given = [record.get("time") for _, record in records]
    times = [time for time in given if isinstance(time, (int, float)) and not isinstance(time, bool)]
    if len(times) < len(given):
        return range(len(records))
    in_order = all(before <= after for before, after in pairwise(times))
    return range(len(records)) if in_order and len(set(times)) < len(times) else times


def _value_holds_key(records: Sequence[Record]) -> bool:
    """Whether the value of every call is ``[key value]``, as jepsen.independent writes it."""
    calls = [record for _, record in records if record.get("type") == "invoke"]
    return bool(calls) and all(
        _is_pair(call.get("value"))
        and (isinstance(call["value"][1], list) or ("key" not in call and _kind(call.get("f")) != "cas"))
        for call in calls
    )


def _is_pair(value: object) -> bool:
    return isinstance(value, list) and len(value) == 2


def _completed(call: _Fields, response: _Fields, event: str, start: float, end: float, keyed: bool) -> Operation:
    kind = _kind(call.get("f", call.get("kind")))
    request, returned, key = call.get("value"), response.get("value"), str(call.get("key", ""))
    if keyed:
        assert isinstance(request, list)
        key, request = str(request[0]), request[1]
        returned = response["value"][1] if _is_pair(returned) else returned
    outcome = _OUTCOMES[event]
    result = returned if kind == "get" else (event == "ok" and returned is not False) if kind == "cas" else None
    return Operation(
        client=_client(call),
        key=key,
        kind=kind,
        args=tuple(_arguments(kind, request)),
        result=result if outcome == "ok" else None,
        start=start,
        end=NEVER if outcome == "unknown" else end,
        outcome=outcome,
    )
