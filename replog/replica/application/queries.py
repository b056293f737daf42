"""Queries: whatever the application does with one is its answer, or an error for who asked."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from types import GeneratorType
from typing import Any, Final

from replog.errors import QueryFailed
from replog.replica.application.failures import shorten, wrong_type
from replog.system.interrupts import pass_on_ctrl_c
from replog.text.escaping import readable

Answer = bytes | Exception
Steps = Generator[None, None, bytes]
"""A long query. It yields after each short step, and returns its answer.

The state that it reads is fixed when it is made. Commands may be applied between its steps.
"""
_BYTES_ALONE: Final = {bytes}
_START: Final = "_start_queries"


def answers_of(state_machine: Any, requests: Sequence[bytes]) -> Sequence[Answer]:
    """An answer or an exception for each of `requests`, whatever `query_batch` does."""
    return _checked(state_machine, "query_batch", requests)


def start_answers(state_machine: Any, requests: Sequence[bytes]) -> Sequence[Answer | Steps]:
    """As `answers_of`. A state machine with `_start_queries` may leave long ones to be finished."""
    return _checked(state_machine, _START if hasattr(state_machine, _START) else "query_batch", requests)


def _checked(state_machine: Any, method: str, requests: Sequence[bytes]) -> Sequence[Any]:
    count = len(requests)
    answers: Any
    try:
        answers = getattr(state_machine, method)(list(requests))
    except BaseException as error:  # noqa: BLE001 - whatever it is, it is the answer to each of them
        pass_on_ctrl_c(error)
        return [as_exception(error)] * count
    if type(answers) not in (list, tuple) or len(answers) != count:
        found = f"{len(answers)} answers" if type(answers) in (list, tuple) else type(answers).__name__
        return [QueryFailed("TypeError", f"query_batch returned {found} for {count} requests")] * count
    if set(map(type, answers)) != _BYTES_ALONE:
        allowed = (bytes, GeneratorType) if method == _START else (bytes,)
        return [answer if type(answer) in allowed else _answer(answer) for answer in answers]
    checked: Sequence[bytes] = answers
    return checked


def first_answers_of(state_machine: Any, requests: Sequence[bytes]) -> Sequence[Answer | Steps]:
    """As `start_answers`, for those of `requests` that may be asked in one go: at least one."""
    try:
        count = int(state_machine.queries_at_once(requests))
    except BaseException as error:  # noqa: BLE001 - whatever it is, one at a time is always right
        pass_on_ctrl_c(error)
        count = 1
    return start_answers(state_machine, requests[: max(1, count)])


def _answer(answer: Any) -> Answer:
    try:
        if isinstance(answer, (bytes, bytearray, memoryview)):
            return bytes(memoryview(answer))
        return (
            as_exception(answer)
            if isinstance(answer, BaseException)
            else QueryFailed("TypeError", wrong_type("query", answer))
        )
    except BaseException as error:  # noqa: BLE001 - even a look at the answer may run code of the application
        pass_on_ctrl_c(error)
        return QueryFailed(
            "TypeError", f"query returned {type(answer).__name__}, which cannot be read: {type(error).__name__}"
        )


def as_exception(error: BaseException) -> Exception:
    """`error` as a future can take it.

    A `StopIteration`, or what is no `Exception`, would end the task of the caller.
    """
    shorten(error)
    if isinstance(error, Exception) and not isinstance(error, StopIteration):
        return error
    failed = QueryFailed(type(error).__name__, readable(error))
    failed.__cause__ = error
    return failed
