"""The rules of `replog.StateMachine`, checked in one process with the application's commands.

One machine applies the commands one by one. Its result, digest and snapshot after each command are
the reference. Other machines must match it after reaching the same states in other ways: from a
snapshot, in batches, or by restoring over an existing state.
"""

from __future__ import annotations

import io
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Final, NoReturn

from replog.statemachine import AppliesInSteps, CommandError, SnapshotWriter, StateMachine
from replog.testing.machines import hooks
from replog.testing.machines.determinism import cuts
from replog.testing.machines.hooks import Result, StateMachineFault, describe, describe_command
from replog.testing.machines.loading import Made, new, scratch_scope
from replog.testing.properties.safety import comparable_result

__tracebackhide__ = True  # as in `suite`

CUTS_MAX: Final = 200
"""Snapshots that are taken and restored. With more commands they are spread over them."""
_AFTER_CUT_MAX: Final = 300
"""Commands that a machine applies after it was restored."""
_FROZEN_MAX: Final = 4
"""Snapshots that wait to be written. Each may hold a scarce resource, such as a reader of LMDB."""
_STEPS_CHECKED: Final = 16
"""After this many steps of one command, the state is compared only at powers of two."""
_PARTITIONS: Final = 4
_BATCH_MAX: Final = 40
_ANY_BYTES: Final = (
    ". (If equal states may have different snapshots, give the machine a state_digest and pass"
    " compare_snapshots=False.)"
)
_DISTURBANCES: Final = {"snapshot": "snapshot", "durability": "crash", "flush": "checkpoint", "files": "transfer"}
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
    responses: dict[int, list[Result]]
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
        self,
        make: Made,
        commands: Sequence[bytes],
        queries: Sequence[bytes],
        *,
        compare_snapshots: bool,
        cluster_version: int | None = None,
    ) -> None:
        self._cluster_version = cluster_version
        self.make = make
        self.commands = commands
        self.queries = queries
        self.compare_snapshots = compare_snapshots
        self.cuts = cuts(len(commands), CUTS_MAX)
        frozen: dict[int, SnapshotWriter] = {}
        try:
            self.reference = self._measure(frozen)
        finally:
            for writer in frozen.values():
                hooks.release(writer)

    def new_machine(self) -> StateMachine:
        machine = new(self.make)
        self.set_version(machine)
        return machine

    def set_version(self, machine: StateMachine) -> None:
        if self._cluster_version is not None:
            hooks.notify(machine, "set_cluster_version", self._cluster_version)

    # --- The reference

    def _measure(self, frozen: dict[int, SnapshotWriter]) -> ReferenceRun:
        """Apply the commands one by one, and note what the machine shows.

        Of two snapshots at each cut, one is written immediately, and the other waits in `frozen`
        for later commands. Both must be equal, because a snapshot may not change with the machine.
        """
        machine = self.new_machine()
        seen = ReferenceRun([], [hooks.state_digest(machine)], {}, {})
        for applied in range(len(self.commands) + 1):
            if applied in self.cuts:
                if len(frozen) == _FROZEN_MAX:
                    _check_oldest(frozen, seen)
                when = f"after {applied} commands"
                seen.cuts[applied] = hooks.snapshot_bytes(machine, when)
                frozen[applied] = hooks.snapshot(machine, when)
                seen.responses[applied] = self._query(machine)
                if self.compare_snapshots and hooks.snapshot_bytes(machine, when) != seen.cuts[applied]:
                    self._blame_query_or_snapshot(machine, when)
                if hooks.state_digest(machine) != seen.digests[applied]:
                    raise StateMachineFault("query", f"a snapshot or a query {when} changed the state's digest")
            if applied == len(self.commands):
                break
            seen.results.append(hooks.apply(machine, applied + 1, self.commands[applied]))
            seen.digests.append(hooks.state_digest(machine))
        while frozen:
            _check_oldest(frozen, seen)
        return seen

    def _blame_query_or_snapshot(self, machine: StateMachine, when: str) -> NoReturn:
        """Two snapshots around the queries differ. Find out whether any two would."""
        one, other = (hooks.snapshot_bytes(machine, when) for _ in range(2))
        if one != other or not self.queries:
            text = f"two consecutive snapshots taken {when} differ: {describe(one)} and {describe(other)}"
            raise StateMachineFault("snapshot", text)
        raise StateMachineFault("query", f"a query {when} changed the state: {describe(self.queries[0])} or another")

    def _query(self, machine: StateMachine) -> list[Result]:
        """The responses to the queries. Those of `query_batch` must be the same."""
        queries = self.queries
        responses = [hooks.query(machine, query) for query in queries]
        if type(machine).query_batch is not StateMachine.query_batch:
            for query, alone, found in zip(queries, responses, hooks.query_batch(machine, queries), strict=True):
                if not same(found, alone):
                    text = f"{describe(query)} returns {describe(found)} in query_batch, and {describe(alone)} alone"
                    raise StateMachineFault("query", text)
        return responses

    # --- Results

    def check_errors(self) -> None:
        """A command that raises must leave the state as it was."""
        seen = self.reference
        machine = self.new_machine()
        for position, command in enumerate(self.commands):
            result = seen.results[position]
            compares = isinstance(result, CommandError) and self.compare_snapshots
            before = hooks.snapshot_bytes(machine, f"after {position} commands") if compares else b""
            hooks.apply(machine, position + 1, command)
            if isinstance(result, CommandError):
                what = f"{describe_command(position + 1, command)} raised {describe(result)} and changed the state"
                if seen.digests[position] != seen.digests[position + 1]:
                    raise StateMachineFault("error", f"{what}'s digest: raise before anything is changed")
                if compares and hooks.snapshot_bytes(machine, f"after {position + 1} commands") != before:
                    raise StateMachineFault("error", f"{what}: raise before anything is changed")

    def check_batches(self, random: Random) -> None:
        """`apply_batch` must do what `apply` does, however the commands are cut into batches."""
        for _ in range(_PARTITIONS):
            machine, position = self.new_machine(), 0
            while position < len(self.commands):
                size = min(random.randint(1, _BATCH_MAX), len(self.commands) - position)
                batch = self.commands[position : position + size]
                where = f"the batch of commands {position + 1} to {position + size}"
                results = hooks.apply_batch(machine, position + 1, 1, 0, batch, where)
                for number, (one, result) in enumerate(zip(batch, results, strict=True), position):
                    if not same(result, self.reference.results[number]):
                        raise StateMachineFault(
                            "batch",
                            f"command {number + 1}, {describe(one)}, has the result {describe(result)} in {where},"
                            f" and {describe(self.reference.results[number])} alone",
                        )
                position += size
                self._check_state(machine, position, "batch", f"applied in batches up to command {position}")

    def check_steps(self) -> None:
        """`command_steps` must do what `apply` does, and change nothing before its last step."""
        machine = self.new_machine()
        if not isinstance(machine, AppliesInSteps) or AppliesInSteps not in type(machine).__mro__:
            return  # the built-in machines are only registered, and pause for their own threads
        for index, command in enumerate(self.commands, 1):
            where = hooks.describe_command(index, command)
            for step in count(1):
                with hooks.must_not_raise("batch", f"apply_in_steps raised on {where}:"):
                    if results := machine.apply_in_steps(index, 1, 0, [command], lambda: True):
                        break
                if step <= _STEPS_CHECKED or step.bit_count() == 1:
                    self._check_state(machine, index - 1, "batch", f"paused after step {step} of {where}")
            if not same(results[0], expected := self.reference.results[index - 1]):
                raise StateMachineFault(
                    "batch",
                    f"{where} has the result {describe(results[0])} in steps, and {describe(expected)} in apply",
                )
            self._check_state(machine, index, "batch", f"applied in steps up to command {index}")

    # --- Snapshots

    def check_snapshots(self) -> None:
        """A restored machine must equal one that applied the log, and continue like it.

        Nothing of its previous state may remain.
        """
        used = self.new_machine()
        for position, command in enumerate(self.commands[: _AFTER_CUT_MAX // 2]):
            hooks.apply(used, position + 1, command)
        for applied in self.cuts:
            with scratch_scope():
                for machine, what in (
                    (self.new_machine(), "a new machine"),
                    (used, "a machine that held another state"),
                ):
                    source = io.BytesIO(self.reference.cuts[applied])
                    snapshot = f"the snapshot after {applied} commands"
                    hooks.restore(machine, source, f"{snapshot} cannot be restored in {what}")
                    self.check_continues(machine, applied, "snapshot", f"{snapshot}, restored in {what}")

    def check_continues(self, machine: StateMachine, applied: int, rule: str, where: str) -> None:
        """`machine` must be in the state after `applied` commands, and continue from there."""
        self._check_state(machine, applied, rule, where)
        end = min(applied + _AFTER_CUT_MAX, len(self.commands))
        self.check_results(machine, applied, end, rule, where)
        self._check_state(machine, end, rule, f"{where}, then commands {applied + 1} to {end}")

    def check_results(self, machine: StateMachine, applied: int, end: int, rule: str, where: str) -> None:
        """Apply the commands from `applied` to `end`, and compare their results."""
        for position in range(applied, end):
            result = hooks.apply(machine, position + 1, self.commands[position])
            if not same(result, self.reference.results[position]):
                raise StateMachineFault(
                    rule,
                    f"{where}: command {position + 1}, {describe(self.commands[position])}, then has the"
                    f" result {describe(result)}, and {describe(self.reference.results[position])} without the"
                    f" {_DISTURBANCES[rule]}",
                )

    def check_reads(self, machine: StateMachine, applied: int, rule: str, where: str) -> None:
        """Compare the digest and the queries, which a node may ask for during a flush."""
        self._check_state(machine, applied, rule, where, may_snapshot=False)

    def _check_state(
        self, machine: StateMachine, applied: int, rule: str, where: str, *, may_snapshot: bool = True
    ) -> None:
        """Check that the machine is in the state of the reference after `applied` commands."""
        seen = self.reference

        def require(what: str, found: Result, expected: Result, advice: str = "") -> None:
            if not same(found, expected):
                text = f"{what} {describe(found)}; after applying {applied} commands it was {describe(expected)}"
                raise StateMachineFault(rule, f"{where}: {text}{advice}")

        require("the digest is", hooks.state_digest(machine), seen.digests[applied])
        if applied in seen.cuts:
            for query, found, expected in zip(self.queries, self._query(machine), seen.responses[applied], strict=True):
                require(f"query {describe(query)} returns", found, expected)
            if self.compare_snapshots and may_snapshot:
                require("its own snapshot is", hooks.snapshot_bytes(machine, where), seen.cuts[applied], _ANY_BYTES)


def _check_oldest(frozen: dict[int, SnapshotWriter], seen: ReferenceRun) -> None:
    """Write and remove the oldest waiting snapshot."""
    applied, sink = min(frozen), io.BytesIO()
    hooks.write(frozen.pop(applied), sink, f"after {applied} commands, when later ones are applied,")
    if sink.getvalue() != seen.cuts[applied]:
        raise StateMachineFault(
            "snapshot",
            f"the snapshot taken after {applied} commands changed when later commands were applied. It is"
            " written in another thread while the state machine continues: copy what it needs in snapshot()",
        )


def same(one: object, other: object) -> bool:
    return comparable_result(one) == comparable_result(other) and isinstance(one, (bytes, CommandError))
