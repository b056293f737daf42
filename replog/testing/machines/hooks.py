"""Guarded calls of a state machine's methods.

The suite calls a state machine only through these functions, so a wrong return value or exception
becomes a `StateMachineFault` and is never attributed to replog.
"""

from __future__ import annotations

import io
import os
import re
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache, partial
from typing import BinaryIO, Final, Literal, TypeVar

from replog.errors import StorageError, WrongClass
from replog.objects.encoding import tags
from replog.objects.evolution.compatibility import decode_call
from replog.objects.evolution.versions import name_of
from replog.statemachine import CommandError, DiskStateMachine, SnapshotWriter, StateMachine
from replog.types import Entry, EntryKind, Index, Term, Time

__tracebackhide__ = True  # as in `suite`

_T = TypeVar("_T")
Result = bytes | CommandError
_QUERY_SECONDS_MAX: Final = 60
_SHOWN_BYTES: Final = 80
_TAG: Final = re.compile(r"\w+\.\w+(:[0-9a-f]{6})?")
_EXITS: Final = "raised SystemExit, which would terminate the process. Raise an Exception"


class StateMachineFault(AssertionError):
    """The state machine violates a rule of `replog.StateMachine`.

    The message names the rule, the command and the values.
    """

    def __init__(self, rule: str, text: str) -> None:
        self.rule = rule
        """The name of the rule, as in the list of `check_state_machine`."""
        super().__init__(f"{rule}: {text}")


@contextmanager
def must_not_raise(rule: str, what: str, advice: str = "", *, but: tuple[type[Exception], ...] = ()) -> Iterator[None]:
    try:
        yield
    except but:
        raise
    except (Exception, SystemExit) as error:
        raise StateMachineFault(rule, f"{what} {describe_error(error)}{advice}") from error


def wrong_type(rule: str, what: str, value: object, expected: str) -> StateMachineFault:
    return StateMachineFault(rule, f"{what} returned a {type(value).__name__}, {describe(value)}; {expected}")


def apply(machine: StateMachine, index: Index, command: bytes) -> Result:
    try:
        result = machine.apply(Entry(index, 1, EntryKind.COMMAND, command))
    except SystemExit as error:
        raise StateMachineFault("results", f"{describe_command(index, command)} {_EXITS}") from error
    except Exception as error:  # noqa: BLE001 - whatever a command raises is its result
        return error_result(error)
    if not isinstance(result, bytes):
        raise wrong_type("results", describe_command(index, command), result, "apply returns bytes")
    return result


def apply_batch(
    machine: StateMachine, first_index: Index, term: Term, time: Time, commands: Sequence[bytes], where: str
) -> list[Result]:
    """`where` names the batch in the message."""
    advice = ". An exception must become the result of its command"
    with must_not_raise("batch", f"apply_batch raised on {where}:", advice):
        results = machine.apply_batch(first_index, term, time, commands)
    if not isinstance(results, (list, tuple)):
        raise wrong_type("batch", "apply_batch", results, f"it returns a list for {where}")
    if len(results) != len(commands):
        raise StateMachineFault("batch", f"apply_batch returned {len(results)} results for {where}")
    for index, (command, result) in enumerate(zip(commands, results, strict=True), first_index):
        if not isinstance(result, (bytes, CommandError)):
            raise wrong_type(
                "results", describe_command(index, command), result, f"in {where}, a result is bytes or a CommandError"
            )
    return list(results)


def query(machine: StateMachine, request: bytes) -> Result:
    try:
        response = machine.query(request)
    except SystemExit as error:
        raise StateMachineFault("query", f"{describe(request)} {_EXITS}") from error
    except WrongClass as error:  # it has changed the state
        raise StateMachineFault("query", str(error)) from error
    except Exception as error:  # noqa: BLE001 - an exception is a valid response
        return error_result(error)
    if not isinstance(response, bytes):
        raise wrong_type("query", describe(request), response, "query returns bytes")
    return response


def start_query(machine: DiskStateMachine, request: bytes) -> Callable[[], Result]:
    """Begin a query, and return a function that waits for its response."""
    started: Result | Future[bytes]
    try:
        started = machine.start_query(request)
    except Exception as error:  # noqa: BLE001 - an exception is a valid response
        started = error_result(error)

    def finish() -> Result:
        try:
            return started.result(_QUERY_SECONDS_MAX) if isinstance(started, Future) else started
        except Exception as error:  # noqa: BLE001 - as above
            return error_result(error)

    return finish


def query_batch(machine: StateMachine, requests: Sequence[bytes]) -> list[object]:
    with must_not_raise("query", "query_batch raised:", ". An exception must become the response to its query"):
        responses = machine.query_batch(requests)
    if not isinstance(responses, (list, tuple)):
        raise wrong_type("query", "query_batch", responses, "it returns a list")
    if len(responses) != len(requests):
        raise StateMachineFault("query", f"query_batch returned {len(responses)} responses for {len(requests)} queries")
    return [error_result(each) if isinstance(each, Exception) else each for each in responses]


def notify(machine: StateMachine, method: Literal["advance", "begin_term", "set_cluster_version"], value: int) -> None:
    with must_not_raise("results", f"{method} raised"):
        getattr(machine, method)(value)


def state_digest(machine: StateMachine) -> bytes:
    with must_not_raise("results", "state_digest raised", "; it returns bytes"):
        digest = machine.state_digest()
    if not isinstance(digest, bytes):
        raise wrong_type("results", "state_digest", digest, "it returns bytes")
    return digest


def snapshot(machine: StateMachine, where: str) -> SnapshotWriter:
    """`where` says in the message when the snapshot was taken, such as "after 3 commands"."""
    with must_not_raise("snapshot", f"{where} no snapshot can be written:"):
        writer = machine.snapshot()
    if not callable(getattr(writer, "write", None)):
        wrap = ": wrap them in a replog.BytesSnapshot" if isinstance(writer, bytes) else ""
        raise StateMachineFault(
            "snapshot", f"{where} snapshot returned {type(writer).__name__}, which has no method write{wrap}"
        )
    return writer


def write(writer: SnapshotWriter, sink: BinaryIO, where: str) -> None:
    # A `StorageError` is the simulated disk's, which a state machine does not know.
    with must_not_raise("snapshot", f"{where} no snapshot can be written:", but=(StorageError,)):
        in_worker(partial(writer.write, sink)).result()


def snapshot_bytes(machine: StateMachine, where: str) -> bytes:
    sink = io.BytesIO()
    write(snapshot(machine, where), sink, where)
    return sink.getvalue()


def restore(machine: StateMachine, source: BinaryIO, what: str) -> None:
    """`what` says in the message which snapshot goes into which machine."""
    with must_not_raise("snapshot", f"{what}:"):
        in_worker(partial(machine.restore, source)).result()


def release(writer: SnapshotWriter) -> None:
    """Let a snapshot that is no longer needed free its resources, which it does in `write`."""
    in_worker(partial(writer.write, io.BytesIO())).exception()


def in_worker(call: Callable[[], _T]) -> Future[_T]:
    return _other_thread(os.getpid()).submit(call)


@cache
def _other_thread(process: int) -> ThreadPoolExecutor:  # noqa: ARG001 - a fork has no thread of its parent
    """A node calls from another thread too. Some objects refuse that, such as sqlite3's.

    It is kept, because a check uses it ten thousand times.
    """
    return ThreadPoolExecutor(1, "replog-check")


# --- Values in messages


def error_result(error: BaseException) -> CommandError:
    """The result that a node makes of an exception, even if its text cannot be made."""
    try:
        return CommandError(type(error).__name__, str(error))
    except Exception:  # noqa: BLE001 - a mistake in __str__ is no result of the command
        return CommandError(type(error).__name__, "")


def describe_error(error: BaseException) -> str:
    found = error_result(error)
    return f"{found.kind}: {found.message}" if found.message else found.kind


def describe_command(index: Index, command: bytes) -> str:
    return f"command {index}, {describe(command)},"


def describe(value: object) -> str:
    """A command or a result, valid or not, as one readable line."""
    if isinstance(value, CommandError):
        return f"{value.kind}({value.message[:_SHOWN_BYTES]!r})"
    if not isinstance(value, bytes):
        try:
            text = repr(value)
        except Exception:  # noqa: BLE001 - the application's `__repr__`
            return "which has no repr"
    elif not (text := _as_call(value)):
        return repr(value) if len(value) <= _SHOWN_BYTES else f"{value[:_SHOWN_BYTES]!r}... ({len(value)} bytes)"
    return text if len(text) <= 2 * _SHOWN_BYTES else f"{text[: 2 * _SHOWN_BYTES]}..."


def _as_call(data: bytes) -> str:
    """``Flags.put('dark', True)``; empty if these are not the bytes of a call."""
    tag, arguments = decode_call(data)
    if tag is None or not _TAG.fullmatch(tag):
        return ""
    arguments = tags.parse(tags.untagged(tags.write(arguments)))
    return f"{name_of(tag)}({', '.join(map(repr, arguments))})"
