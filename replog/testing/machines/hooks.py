"""Guarded calls of a state machine's methods.

The suite calls a state machine only through these functions, so a wrong return value or exception
becomes a `StateMachineFault` and is never attributed to replog.
"""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from typing import BinaryIO

from replog.errors import StorageError, WrongClass
from replog.statemachine import CommandError, SnapshotWriter, StateMachine
from replog.testing.machines.determinism import describe, refusal
from replog.types import Entry, EntryKind, Index, Term, Time

__tracebackhide__ = True  # as in `suite`

Result = bytes | CommandError


class StateMachineFault(AssertionError):
    """The state machine violates a rule of `replog.StateMachine`.

    The message names the rule, the command and the values.
    """

    def __init__(self, rule: str, text: str) -> None:
        self.rule = rule
        """results, query, determinism, error, batch, snapshot, durability or cluster."""
        super().__init__(f"{rule}: {text}")


def apply(machine: StateMachine, index: Index, command: bytes) -> Result:
    """Call `apply` as a node does. An exception becomes the result."""
    what = f"command {index}, {describe(command)},"
    try:
        result = machine.apply(Entry(index, 1, EntryKind.COMMAND, command))
    except SystemExit as error:
        raise StateMachineFault(
            "results", f"{what} raised SystemExit, which would terminate the process. Raise an Exception"
        ) from error
    except Exception as error:  # noqa: BLE001 - whatever a command raises is its result
        return refusal(error)
    if not isinstance(result, bytes):
        raise StateMachineFault(
            "results", f"{what} returned a {type(result).__name__}, {_shown(result)}; apply returns bytes"
        )
    return result


def apply_batch(
    machine: StateMachine, first_index: Index, term: Term, time: Time, commands: Sequence[bytes], where: str
) -> list[Result]:
    """`where` names the batch in the message."""
    try:
        results = machine.apply_batch(first_index, term, time, commands)
    except (Exception, SystemExit) as error:
        raise StateMachineFault(
            "batch",
            f"apply_batch raised on {where}: {describe_error(error)}."
            " An exception must become the result of its command",
        ) from error
    if not isinstance(results, (list, tuple)):
        raise StateMachineFault(
            "batch",
            f"apply_batch returned a {type(results).__name__}, {_shown(results)}, for {where}; it returns a list",
        )
    if len(results) != len(commands):
        raise StateMachineFault("batch", f"apply_batch returned {len(results)} results for {where}")
    for index, (command, result) in enumerate(zip(commands, results, strict=True), first_index):
        if not isinstance(result, (bytes, CommandError)):
            raise StateMachineFault(
                "results",
                f"command {index}, {describe(command)}, returned a {type(result).__name__}, {_shown(result)}, in"
                f" {where}; a result is bytes or a CommandError",
            )
    return list(results)


def query(machine: StateMachine, request: bytes) -> Result:
    """Call `query`. An exception is a valid response."""
    try:
        answer = machine.query(request)
    except SystemExit as error:
        raise StateMachineFault(
            "query",
            f"{describe(request)} raised SystemExit, which would terminate the process. Raise an Exception",
        ) from error
    except WrongClass as error:  # it has changed the state
        raise StateMachineFault("query", str(error)) from error
    except Exception as error:  # noqa: BLE001 - a query that is refused is answered so
        return refusal(error)
    if not isinstance(answer, bytes):
        raise StateMachineFault(
            "query", f"{describe(request)} returned a {type(answer).__name__}, {_shown(answer)}; query returns bytes"
        )
    return answer


def query_batch(machine: StateMachine, requests: Sequence[bytes]) -> list[object]:
    """The responses of `query_batch`. An exception becomes a `CommandError`."""
    try:
        together = machine.query_batch(requests)
    except (Exception, SystemExit) as error:
        raise StateMachineFault(
            "query", f"query_batch raised: {describe_error(error)}. An exception must become the answer to its query"
        ) from error
    if not isinstance(together, (list, tuple)):
        raise StateMachineFault(
            "query", f"query_batch returned a {type(together).__name__}, {_shown(together)}; it returns a list"
        )
    if len(together) != len(requests):
        raise StateMachineFault("query", f"query_batch returned {len(together)} answers for {len(requests)} queries")
    return [refusal(answer) if isinstance(answer, Exception) else answer for answer in together]


def state_digest(machine: StateMachine) -> bytes:
    try:
        digest = machine.state_digest()
    except (Exception, SystemExit) as error:
        raise StateMachineFault("results", f"state_digest raised {describe_error(error)}; it returns bytes") from error
    if not isinstance(digest, bytes):
        raise StateMachineFault(
            "results", f"state_digest returned a {type(digest).__name__}, {_shown(digest)}; it returns bytes"
        )
    return digest


def snapshot(machine: StateMachine, where: str) -> SnapshotWriter:
    """`where` says in the message when the snapshot was taken, such as "after 3 commands"."""
    try:
        writer = machine.snapshot()
    except (Exception, SystemExit) as error:
        raise StateMachineFault("snapshot", f"{where} no snapshot can be written: {describe_error(error)}") from error
    if not callable(getattr(writer, "write", None)):
        wrap = ": wrap them in a replog.BytesSnapshot" if isinstance(writer, bytes) else ""
        raise StateMachineFault(
            "snapshot", f"{where} snapshot returned {type(writer).__name__}, which has no method write{wrap}"
        )
    return writer


def write(writer: SnapshotWriter, sink: BinaryIO, where: str) -> None:
    try:
        _in_another_thread(lambda: writer.write(sink))
    except StorageError:
        raise  # the simulated disk's, which a state machine does not know
    except (Exception, SystemExit) as error:
        raise StateMachineFault("snapshot", f"{where} no snapshot can be written: {describe_error(error)}") from error


def snapshot_bytes(machine: StateMachine, where: str) -> bytes:
    """The bytes of a snapshot of the state as it is now."""
    sink = io.BytesIO()
    write(snapshot(machine, where), sink, where)
    return sink.getvalue()


def restore(machine: StateMachine, source: BinaryIO, what: str) -> None:
    """`what` says in the message which snapshot goes into which machine."""
    try:
        _in_another_thread(lambda: machine.restore(source))
    except (Exception, SystemExit) as error:
        raise StateMachineFault("snapshot", f"{what}: {describe_error(error)}") from error


def _in_another_thread(call: Callable[[], None]) -> None:
    """Call it in another thread, as a node does. Some objects refuse that, such as sqlite3's."""
    _other_thread(os.getpid()).submit(call).result()


@cache
def _other_thread(process: int) -> ThreadPoolExecutor:  # noqa: ARG001 - a fork has no thread of its parent
    """It is kept: a check calls it ten thousand times, and to begin a thread takes longer."""
    return ThreadPoolExecutor(1, "replog-check")


def describe_error(error: BaseException) -> str:
    """Describe an exception, even if its `__str__` fails."""
    found = refusal(error)
    return f"{found.kind}: {found.message}" if found.message else found.kind


def _shown(value: object) -> str:
    try:
        text = repr(value)
    except Exception:  # noqa: BLE001 - it is described by its type
        return "which has no repr"
    return text if len(text) <= 80 else text[:80] + "..."
