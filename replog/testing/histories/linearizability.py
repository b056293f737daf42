"""The linearizability check: each key is searched separately, with a growing budget.

A history is linearizable if every operation can be assigned an instant between its call and its
response such that a single copy, executing the operations at these instants, gives the same
responses (Herlihy and Wing 1990). Operations on different keys are independent, so each key can be
checked separately (Horn and Kroening 2015).

`replog.testing.histories.key_search` searches one key; this module orders the searches. One failed
key refutes the whole history, so every key gets a small budget first, and undecided keys then get
more.

A key with many operations of unknown outcome is expensive to refute, because the search must try
every subset of them. Such a key first gets a lenient search, in which these operations may take
effect repeatedly. That has far fewer configurations, and whatever it refutes is not linearizable.

Refused operations had no effect, and are dropped.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from replog.testing.histories.history import CheckResult, HistoryMalformed, KeyResult, Operation, Verdict
from replog.testing.histories.key_search import KeySearch
from replog.testing.histories.models import Model, RegisterModel

CONFIGURATIONS_MAX: Final = 3_000_000
"""Default budget of a key: one to two minutes, and some 200 MB.

A thousand operations of eight clients need some ten thousand configurations.
"""

_FIRST_BUDGETS: Final = (5_000, 50_000)
"""Configurations that every key gets before any key gets the whole budget."""


def check(
    history: Iterable[Operation], model: Model | None = None, *, configurations_max: int = CONFIGURATIONS_MAX
) -> CheckResult:
    """Check whether `history` is linearizable, stopping at the first key that is not.

    - `model`: the sequential specification. By default each key is a register.
    - `configurations_max`: the search budget per key, which bounds time and memory. If it is
      exhausted, the verdict is undecided.

    Raises `HistoryMalformed` if no operation has a response, or the model does not support one.
    """
    chosen: Model = model if model is not None else RegisterModel()
    operations = list(history)
    _require_checkable(operations, chosen)
    by_key: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        if operation.outcome != "refused":
            by_key[operation.key].append(operation)
    open_keys = {key: _relevant(by_key[key], chosen) for key in sorted(by_key)}
    decided: list[KeyResult] = []
    undecided: dict[str, KeyResult] = {}
    for lenient, budget in _rounds(configurations_max, list(open_keys.values())):
        for key, searched in list(open_keys.items()):
            if lenient and _is_complete(searched):
                continue
            result = KeySearch(key, searched, chosen, budget, lenient=lenient).run()
            if result.verdict is Verdict.NOT_LINEARIZABLE:
                del open_keys[key]
                return CheckResult(verdict=result.verdict, keys=(result, *_by_name(decided)), left_out=tuple(open_keys))
            if result.verdict is Verdict.UNDECIDED:
                undecided[key] = result
            elif not lenient:  # the lenient search can only refute
                del open_keys[key]
                decided.append(result)
    verdict = Verdict.UNDECIDED if open_keys else Verdict.LINEARIZABLE
    return CheckResult(verdict=verdict, keys=(*(undecided[key] for key in open_keys), *_by_name(decided)))


def _by_name(results: Iterable[KeyResult]) -> list[KeyResult]:
    return sorted(results, key=lambda result: result.key)


def _require_checkable(operations: Sequence[Operation], model: Model) -> None:
    """Raise `HistoryMalformed` for a history that cannot be checked.

    Without any response, "linearizable" would be vacuously true.
    """
    if not operations:
        raise HistoryMalformed("the history is empty: there is nothing to check")
    if not any(operation.outcome == "ok" for operation in operations):
        refused = sum(operation.outcome == "refused" for operation in operations)
        raise HistoryMalformed(
            f"none of the {len(operations)} operations succeeded ({refused} refused, {len(operations) - refused} of"
            " unknown outcome): there is nothing to check"
        )
    # The search may never come to an operation that the model does not know. So try each one here.
    initial = model.initial()
    for operation in operations:
        model.step(initial, operation)


def _relevant(operations: Sequence[Operation], model: Model) -> tuple[Operation, ...]:
    """The operations of one key that can explain a response, by start time."""
    ordered = sorted(operations, key=lambda operation: (operation.start, operation.end))
    dropped = model.without_influence(ordered)
    return tuple(operation for position, operation in enumerate(ordered) if position not in dropped)


def _is_complete(operations: Sequence[Operation]) -> bool:
    return all(operation.outcome == "ok" for operation in operations)


def _rounds(configurations_max: int, keys: Sequence[Sequence[Operation]]) -> list[tuple[bool, int]]:
    """The searches for each undecided key, cheapest first: (lenient, budget)."""
    budgets = [budget for budget in _FIRST_BUDGETS if budget < configurations_max]
    if len(keys) == 1:  # there is no other key that a cheap round could refute
        budgets = [] if _is_complete(keys[0]) else budgets[-1:]
    cheap = [(False, budget) for budget in budgets]
    return [*cheap, (True, configurations_max), (False, configurations_max)] if cheap else [(False, configurations_max)]
