"""The rules of `replog.StateMachine`, checked in one process with the application's commands.

One machine applies the commands one by one. Its result, digest and snapshot after each command are
the reference. Other machines must match it after reaching the same states in other ways: from a
snapshot, in batches, or by restoring over an existing state.
"""

from __future__ import annotations

import io
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final, NoReturn

from replog.statemachine import CommandError, SnapshotWriter, StateMachine
from replog.testing.machines import hooks, scratch
from replog.testing.machines.determinism import Made, cuts, describe, new
from replog.testing.machines.hooks import Result, StateMachineFault

__tracebackhide__ = True  # as in `suite`

CUTS_MAX: Final = 200
"""Snapshots that are taken and restored. With more commands they are spread over them."""
_AFTER_CUT_MAX: Final = 300
"""Commands that a machine applies after it was restored."""
_PARTITIONS: Final = 4
_BATCH_MAX: Final = 40
MALFORMED: Final = (b"", b"\x00", b"\xff\xfe\xfd", b"no such command " * 8)
"""Malformed commands. Any client may send them, so the state machine must tolerate them."""


@dataclass(slots=True)
class ReferenceRun:
    """What one machine showed. The position in a list is the number of commands applied before."""

    results: list[Result]
    """The result of each command."""
    digests: list[bytes]
    """The digest after each number of commands, so there is one more than there are commands."""
    cuts: dict[int, bytes]
    """The snapshot's bytes at each cut."""
    answers: dict[int, list[Result]]
    """The responses to the queries at each cut."""

    @property
    def raising(self) -> list[int]:
        """Positions of the commands that raised."""
        return [position for position, result in enumerate(self.results) if isinstance(result, CommandError)]


class Checks:
    """The rules, for one kind of machine and one list of commands.

    Each method raises `StateMachineFault` if its rule is broken.
    """

    def __init__(
        self, make: Made, commands: Sequence[bytes], queries: Sequence[bytes], *, compare_snapshots: bool
    ) -> None:
        self._make = make
        self._commands = commands
        self._queries = queries
        self._compare_snapshots = compare_snapshots
        self.cuts = cuts(len(commands), CUTS_MAX)
        self.reference = self._measure()

    # --- The reference

    def _measure(self) -> ReferenceRun:
        """Apply the commands one by one, and note what the machine shows.

        The snapshot of each cut is written immediately and again at the end. Both must be equal,
        because a snapshot may not change with the state machine.
        """
        machine = new(self._make)
        seen = ReferenceRun([], [hooks.state_digest(machine)], {}, {})
        frozen: dict[int, SnapshotWriter] = {}
        for applied in range(len(self._commands) + 1):
            if applied in self.cuts:
                seen.cuts[applied] = hooks.snapshot_bytes(machine, f"after {applied} commands")
                frozen[applied] = hooks.snapshot(machine, f"after {applied} commands")
                seen.answers[applied] = self._query(machine)
                if (
                    self._compare_snapshots
                    and hooks.snapshot_bytes(machine, f"after {applied} commands") != seen.cuts[applied]
                ):
                    self._blame_query_or_snapshot(machine, applied)
                if hooks.state_digest(machine) != seen.digests[applied]:
                    raise StateMachineFault(
                        "query", f"a snapshot or a query after {applied} commands changed the state's digest"
                    )
            if applied == len(self._commands):
                break
            seen.results.append(hooks.apply(machine, applied + 1, self._commands[applied]))
            seen.digests.append(hooks.state_digest(machine))
        for applied, writer in frozen.items():
            sink = io.BytesIO()
            hooks.write(writer, sink, f"after {applied} commands, when later ones are applied,")
            if sink.getvalue() != seen.cuts[applied]:
                raise StateMachineFault(
                    "snapshot",
                    f"the snapshot taken after {applied} commands changed when later commands were applied. It is"
                    " written in another thread while the state machine continues: copy what it needs in snapshot()",
                )
        return seen

    def _blame_query_or_snapshot(self, machine: StateMachine, applied: int) -> NoReturn:
        """Two snapshots around the queries differ. Find out whether any two would."""
        one, other = (hooks.snapshot_bytes(machine, f"after {applied} commands") for _ in range(2))
        if one != other or not self._queries:
            raise StateMachineFault(
                "snapshot",
                f"two consecutive snapshots taken after {applied} commands differ: {describe(one)} and"
                f" {describe(other)}",
            )
        raise StateMachineFault(
            "query", f"a query after {applied} commands changed the state: {describe(self._queries[0])} or another"
        )

    def _query(self, machine: StateMachine) -> list[Result]:
        answers = [hooks.query(machine, query) for query in self._queries]
        if type(machine).query_batch is not StateMachine.query_batch:
            self._query_batch(machine, answers)
        return answers

    def _query_batch(self, machine: StateMachine, answers: Sequence[Result]) -> None:
        """Check that `query_batch` answers as `query` does."""
        for query, alone, found in zip(self._queries, answers, hooks.query_batch(machine, self._queries), strict=True):
            if not same(found, alone):
                raise StateMachineFault(
                    "query", f"{describe(query)} is answered {_any(found)} in query_batch, and {describe(alone)} alone"
                )

    # --- Results

    def check_errors(self) -> None:
        """A command that raises must leave the state as it was."""
        seen = self.reference
        machine = new(self._make)
        for position, command in enumerate(self._commands):
            raises = isinstance(seen.results[position], CommandError)
            before = (
                hooks.snapshot_bytes(machine, f"after {position} commands")
                if raises and self._compare_snapshots
                else b""
            )
            hooks.apply(machine, position + 1, command)
            if not raises:
                continue
            result = describe(seen.results[position])
            if seen.digests[position] != seen.digests[position + 1]:
                raise StateMachineFault(
                    "error",
                    f"command {position + 1}, {describe(command)}, raised {result} and changed the state's digest:"
                    " raise before anything is changed",
                )
            if self._compare_snapshots and hooks.snapshot_bytes(machine, f"after {position + 1} commands") != before:
                raise StateMachineFault(
                    "error",
                    f"command {position + 1}, {describe(command)}, raised {result} and changed the state: raise"
                    " before anything is changed",
                )

    def check_batches(self, random: Random) -> None:
        """`apply_batch` must do what `apply` does, however the commands are cut into batches."""
        for _ in range(_PARTITIONS):
            machine, position = new(self._make), 0
            while position < len(self._commands):
                size = min(random.randint(1, _BATCH_MAX), len(self._commands) - position)
                batch = self._commands[position : position + size]
                where = f"the batch of commands {position + 1} to {position + size}"
                results = hooks.apply_batch(machine, position + 1, 1, 0, batch, where)
                for number, (one, result) in enumerate(zip(batch, results, strict=True), position):
                    if not same(result, self.reference.results[number]):
                        raise StateMachineFault(
                            "batch",
                            f"command {number + 1}, {describe(one)}, has the result {_any(result)} in {where},"
                            f" and {describe(self.reference.results[number])} alone",
                        )
                position += size
                self._check_state(machine, position, "batch", f"applied in batches up to command {position}")

    # --- Snapshots

    def check_snapshots(self) -> None:
        """A restored machine must equal one that applied the log, and continue like it.

        Nothing of its previous state may remain.
        """
        used = new(self._make)
        for position, command in enumerate(self._commands[: _AFTER_CUT_MAX // 2]):
            hooks.apply(used, position + 1, command)
        for applied in self.cuts:
            with scratch.scope():
                for machine, what in ((new(self._make), "a new machine"), (used, "a machine that held another state")):
                    source = io.BytesIO(self.reference.cuts[applied])
                    snapshot = f"the snapshot after {applied} commands"
                    hooks.restore(machine, source, f"{snapshot} cannot be restored in {what}")
                    self.check_continues(machine, applied, "snapshot", f"{snapshot}, restored in {what}")

    def check_continues(self, machine: StateMachine, applied: int, rule: str, where: str) -> None:
        """`machine` must be in the state after `applied` commands, and continue from there."""
        self._check_state(machine, applied, rule, where)
        end = min(applied + _AFTER_CUT_MAX, len(self._commands))
        for position in range(applied, end):
            result = hooks.apply(machine, position + 1, self._commands[position])
            if not same(result, self.reference.results[position]):
                raise StateMachineFault(
                    rule,
                    f"{where}: command {position + 1}, {describe(self._commands[position])}, then has the"
                    f" result {describe(result)}, and {describe(self.reference.results[position])} without the"
                    f" {'snapshot' if rule == 'snapshot' else 'crash'}",
                )
        self._check_state(machine, end, rule, f"{where}, then commands {applied + 1} to {end}")

    def _check_state(self, machine: StateMachine, applied: int, rule: str, where: str) -> None:
        """Check that the machine is in the state of the reference after `applied` commands."""
        seen = self.reference
        digest = hooks.state_digest(machine)
        if digest != seen.digests[applied]:
            raise StateMachineFault(
                rule,
                f"{where}: the digest is {describe(digest)}; after applying {applied} commands it was"
                f" {describe(seen.digests[applied])}",
            )
        if applied not in seen.cuts:
            return
        for query, answer, expected in zip(self._queries, self._query(machine), seen.answers[applied], strict=True):
            if not same(answer, expected):
                raise StateMachineFault(
                    rule,
                    f"{where}: query {describe(query)} is answered {describe(answer)}; after applying {applied}"
                    f" commands, {describe(expected)}",
                )
        if self._compare_snapshots:
            body = hooks.snapshot_bytes(machine, where)
            if body != seen.cuts[applied]:
                raise StateMachineFault(
                    rule,
                    f"{where}: its own snapshot is {describe(body)}; after applying {applied} commands it was"
                    f" {describe(seen.cuts[applied])}."
                    " (If equal states may have different snapshots, give the machine a state_digest and pass"
                    " compare_snapshots=False.)",
                )


def same(one: object, other: object) -> bool:
    """Whether two results are equal."""
    if isinstance(one, CommandError) and isinstance(other, CommandError):
        return (one.kind, one.message) == (other.kind, other.message)
    return type(one) is type(other) and one == other


def _any(result: object) -> str:
    return (
        describe(result)
        if isinstance(result, (bytes, CommandError))
        else f"{result!r}, which is neither bytes nor a CommandError,"
    )
