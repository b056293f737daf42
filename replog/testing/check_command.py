"""``python -m replog.testing check``: check whether a history file is linearizable.

The exit code is the same with and without ``--json``: 0 linearizable, 1 not linearizable, 2 invalid
or empty history, 3 undecided.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Sequence
from typing import Any, Final, TextIO

from replog.testing.arguments import whole
from replog.testing.histories.draw import to_html
from replog.testing.histories.formats import parse
from replog.testing.histories.history import HistoryMalformed, Operation, operation_to_json
from replog.testing.histories.linearizability import CONFIGURATIONS_MAX, check
from replog.testing.histories.models import MODELS, Model, RegisterModel
from replog.testing.histories.store_model import StoreModel, complete
from replog.testing.histories.verdict import CheckResult, KeyResult, Verdict

EXIT: Final = {Verdict.LINEARIZABLE: 0, Verdict.NOT_LINEARIZABLE: 1, Verdict.UNDECIDED: 3}
EXIT_UNUSABLE: Final = 2


def add_check(commands: Any) -> None:
    """Add the command to the subparsers of ``python -m replog.testing``."""
    check = commands.add_parser(
        "check",
        help="check whether a history is linearizable",
        epilog="exit code: 0 linearizable, 1 not linearizable, 2 invalid or empty history, 3 undecided",
    )
    check.add_argument(
        "file",
        help="JSON lines (see replog.testing.histories.history), Jepsen's EDN or JSON events, jepsen.util lines; -"
        " for standard input",
    )
    check.add_argument("--html", metavar="OUT", help="write a diagram of the failed keys to this HTML file")
    check.add_argument("--json", action="store_true", help="print the verdict and its reason as one JSON object")
    check.add_argument(
        "--model",
        choices=["auto", *MODELS, StoreModel.name],
        default="auto",
        help="auto: register, or register-empty if gets return '' and never null; store if there are watches"
        " (see replog.testing.histories.store_model)",
    )
    check.add_argument("--initial", metavar="VALUE", help="initial value of each key, as JSON (default: absent)")
    check.add_argument(
        "--configurations-max",
        type=whole(1),
        default=CONFIGURATIONS_MAX,
        help="search budget per key; exceeding it gives the verdict undecided (default %(default)s)",
    )
    check.set_defaults(run=_run)


def _run(chosen: argparse.Namespace, out: TextIO) -> int:
    try:
        history = parse(read_text(chosen.file))
        if chosen.model == StoreModel.name or (
            chosen.model == "auto" and any(each.kind == "watch" for each in history)
        ):
            history, chosen.model = complete(history), StoreModel.name
        model = (
            _model(chosen.model, history)
            if chosen.initial is None
            else RegisterModel(missing=_json(chosen.initial), name="register")
        )
        result = check(history, model, configurations_max=chosen.configurations_max)
    except (HistoryMalformed, OSError) as error:
        if chosen.json:
            out.write(json.dumps({"file": chosen.file, "verdict": "refused", "reason": str(error)}) + "\n")
        reason = str(error) if chosen.file in str(error) else f"{chosen.file}: {error}"
        print(f"replog.testing check: {reason}", file=sys.stderr)  # noqa: T201 - a command line prints
        return EXIT_UNUSABLE
    hints = _hints(chosen, history, result, model)
    if chosen.json:
        out.write(json.dumps(_as_json(chosen, history, result, model, hints)) + "\n")
    else:
        out.writelines(line + "\n" for line in _lines(chosen, history, result, model, hints))
    if chosen.html:
        with open(chosen.html, "w", encoding="utf-8", errors="backslashreplace") as target:
            target.write(to_html(result, chosen.file))
    return EXIT[result.verdict]


def _lines(
    chosen: argparse.Namespace, history: Sequence[Operation], result: CheckResult, model: Model, hints: Sequence[str]
) -> list[str]:
    count = len(result.keys) + len(result.left_out)
    keys = f"{count} key{'s' * (count != 1)}"
    lines = [*map(_reason, result.failed), *hints]
    lines.append(f"{chosen.file}: {result.verdict.value} ({len(history)} operations, {keys}, model {model.name})")
    if result.left_out:
        lines.append(f"{len(result.left_out)} keys were not fully searched: one failed key refutes the history")
    if chosen.html:
        lines.append(f"picture: {chosen.html}")
    return lines


def _as_json(
    chosen: argparse.Namespace, history: Sequence[Operation], result: CheckResult, model: Model, hints: Sequence[str]
) -> dict[str, Any]:
    return {
        "file": chosen.file,
        "verdict": result.verdict.value,
        "operations": len(history),
        "keys": len(result.keys) + len(result.left_out),
        "keys_left_out": len(result.left_out),
        "model": model.name,
        "failed": [
            {
                "key": key.key,
                "verdict": key.verdict.value,
                "reason": _reason(key),
                "operation": operation_to_json(key.operations[key.blocked]) if key.blocked is not None else None,
                "configurations": key.configurations,
            }
            for key in result.failed
        ],
        "notes": list(hints),
        "picture": chosen.html,
    }


def _reason(key: KeyResult) -> str:
    if key.blocked is not None:
        return key.explain()
    return f"key {key.key!r}: undecided after {key.configurations} configurations; --configurations-max allows more"


def _hints(chosen: argparse.Namespace, history: Sequence[Operation], result: CheckResult, model: Model) -> list[str]:
    """Notes for a person who reads the verdict."""
    if chosen.initial is None and any(key.states == (model.show(model.initial()),) for key in result.failed):
        return ["if keys have a value before the history begins, pass it with --initial"]
    answered = [operation for operation in history if operation.outcome == "ok"]
    if result.verdict is Verdict.LINEARIZABLE and all(model.is_pure(operation) for operation in answered):
        return ["note: no completed operation changed anything, so this verdict says little"]
    return []


def read_text(path: str) -> str:
    """The text of a file, or of the standard input for ``-``.

    Raises `OSError`, and `HistoryMalformed` if it is not text.
    """
    try:
        if path == "-":
            return sys.stdin.read()
        with open(path, encoding="utf-8") as source:
            return source.read()
    except UnicodeDecodeError as error:
        raise HistoryMalformed(f"{path}: not UTF-8 text ({error})") from None


def _json(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        raise HistoryMalformed(f"--initial: {text!r} is not JSON (a string needs its own quotes)") from None


def _model(name: str, history: Sequence[Operation]) -> Model:
    if name == StoreModel.name:
        return StoreModel(history)
    if name != "auto":
        return MODELS[name]
    answers = [operation.result for operation in history if operation.kind == "get" and operation.outcome == "ok"]
    return MODELS["register-empty" if "" in answers and None not in answers else "register"]
