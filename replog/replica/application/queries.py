"""Runs queries. Whatever the application does becomes a response or an error for the caller."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from concurrent.futures import Future
from types import GeneratorType
from typing import Any, Final

from replog.errors import QueryFailed
from replog.replica.application.failures import wrong_type
from replog.statemachine.exceptions import as_exception
from replog.statemachine.hooks import forwarded_hook
from replog.system.interrupts import reraise_if_interrupt

Answer = bytes | Exception
Steps = Generator[object, None, bytes]
"""A long query: it yields after each short step, and returns its response.

To wait for another thread, it yields a `concurrent.futures.Future`.

It reads the state as of its creation, although commands may be applied between steps.
"""
_ONLY_BYTES: Final = {bytes}


def answers_of(state_machine: Any, requests: Sequence[bytes]) -> Sequence[Answer]:
    """An answer or an exception for each of `requests`, whatever `query_batch` does."""
    return _checked(state_machine.query_batch, requests, _answer)


def start_answers(state_machine: Any, requests: Sequence[bytes]) -> Sequence[Answer | Steps]:
    """Like `answers_of`, but `_start_queries`, if defined, may return `Steps` for long queries.

    A `Future` that it returns becomes an answer if it is done, and otherwise `Steps`.
    """
    if (start := forwarded_hook(state_machine, "_start_queries")) is not None:
        return _checked(start, requests, _started)
    return _checked(state_machine.query_batch, requests, _answer)


def _checked(
    query: Callable[[list[bytes]], Any], requests: Sequence[bytes], check: Callable[[Any], Any]
) -> Sequence[Any]:
    count = len(requests)
    answers: Any
    try:
        answers = query(list(requests))
    except BaseException as error:  # noqa: BLE001 - any exception fails all of the queries
        reraise_if_interrupt(error)
        return [as_exception(error)] * count
    if type(answers) not in (list, tuple) or len(answers) != count:
        found = f"{len(answers)} answers" if type(answers) in (list, tuple) else type(answers).__name__
        return [QueryFailed("TypeError", f"query_batch returned {found} for {count} requests")] * count
    if set(map(type, answers)) != _ONLY_BYTES:
        return [answer if type(answer) is bytes else check(answer) for answer in answers]
    checked: Sequence[bytes] = answers
    return checked


def first_answers_of(state_machine: Any, requests: Sequence[bytes]) -> Sequence[Answer | Steps]:
    """Like `start_answers`, for the prefix that `queries_at_once` allows, at least one request."""
    try:
        count = int(state_machine.queries_at_once(requests))
    except BaseException as error:  # noqa: BLE001 - one at a time is always safe
        reraise_if_interrupt(error)
        count = 1
    return start_answers(state_machine, requests[: max(1, count)])


def _started(answer: Any) -> Answer | Steps:
    if issubclass(type(answer), Future):
        return _outcome(answer) if answer.done() else _awaiting(answer)
    return answer if type(answer) is GeneratorType else _answer(answer)


def _outcome(future: Future[Any]) -> Answer:
    if future.cancelled():
        return QueryFailed("CancelledError", "the state machine has cancelled the query")
    error = future.exception()
    return _answer(future.result() if error is None else error)


def _awaiting(future: Future[Any]) -> Steps:
    """Waiting for `future` itself would cancel the waiting task if the application cancels it."""
    done = Future[None]()
    done.set_running_or_notify_cancel()
    future.add_done_callback(lambda _: done.set_result(None))
    try:
        yield done
    finally:
        future.cancel()  # the caller may have given up
    answer = _outcome(future)
    if isinstance(answer, Exception):
        raise answer
    return answer


def _answer(answer: Any) -> Answer:
    if type(answer) is bytes:
        return answer
    try:
        if isinstance(answer, (bytes, bytearray, memoryview)):
            return bytes(memoryview(answer))
        return (
            as_exception(answer)
            if isinstance(answer, BaseException)
            else QueryFailed("TypeError", wrong_type("query", answer))
        )
    except BaseException as error:  # noqa: BLE001 - inspecting the response may run application code
        reraise_if_interrupt(error)
        return QueryFailed(
            "TypeError", f"query returned {type(answer).__name__}, which cannot be read: {type(error).__name__}"
        )
