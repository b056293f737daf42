"""Runs a batch of commands or queries one by one, so that an exception fails only one. Internal."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from typing import TypeVar

from replog.errors import QueryFailed
from replog.system.interrupts import reraise_if_interrupt
from replog.text.escaping import readable
from replog.types import CommandError, Entry, EntryKind, Index, Term, Time

_T = TypeVar("_T")


def apply_each(
    apply: Callable[[Entry], bytes],
    first_index: Index,
    term: Term,
    time: Time,
    payloads: Sequence[bytes],
    *,
    seconds: Callable[[], float] | None = None,
    until: float = 0.0,
) -> list[bytes | CommandError]:
    """Call `apply` for each command until the clock `seconds` passes `until`.

    Returns the results of the commands that were applied, at least one.
    """
    results: list[bytes | CommandError] = []
    for index, payload in enumerate(payloads, first_index):
        try:
            results.append(apply(Entry(index, term, EntryKind.COMMAND, payload, time)))
        except BaseException as error:  # noqa: BLE001 - any exception is the command's result
            reraise_if_interrupt(error)
            results.append(CommandError.of(error))
        if index & 1 and seconds is not None and seconds() > until:  # halves the number of clock reads
            break
    return results


def answer_each(query: Callable[[bytes], _T], requests: Sequence[bytes]) -> list[_T | Exception]:
    """Return the response of `query`, or the exception that it has raised, for each request."""
    answers: list[_T | Exception] = []
    for request in requests:
        try:
            answers.append(query(request))
        except BaseException as error:  # noqa: BLE001 - any exception is the query's result
            reraise_if_interrupt(error)
            answers.append(
                error if isinstance(error, Exception) else QueryFailed(type(error).__name__, readable(error))
            )
    return answers


def check_apply_batch(owner: str, method: object) -> None:
    """Raise `TypeError` if an override of `apply_batch` lacks the parameter `time`.

    The node would take the `TypeError` of each call for the failure of a command, and so replay its
    log to an empty state.
    """
    if not inspect.isfunction(method):
        return
    parameters = list(inspect.signature(method).parameters.values())
    if any(each.kind is each.VAR_POSITIONAL for each in parameters):
        return
    names = [each.name for each in parameters if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD)][1:]
    if len(names) < 4 or names[2] == "payloads":
        raise TypeError(f"{owner}.apply_batch must take (first_index, term, time, payloads), not ({', '.join(names)})")
