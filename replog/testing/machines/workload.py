"""Runs any state machine in a simulated cluster, and validates the responses that clients got.

Each command carries a number, to detect duplicate application (S13). Each query response carries
the index of the state that produced it.

After the run, a fresh machine replays the whole log, and every response must match that machine's.
Together with the real-time order of the indexes (`replog.testing.histories.index_check`) this
proves linearizability (S16) without a search.

A mismatch is attributed to the state machine only if every replica received all commands in order
and snapshots as they were written, and clients received the results unchanged. Otherwise it is a
bug in replog.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from io import SEEK_END, BytesIO
from random import Random
from typing import Any, BinaryIO
from zlib import crc32

from replog.cluster_version import VERSION_2
from replog.statemachine import CommandError, SnapshotWriter, StateMachine
from replog.testing.histories.history import Operation
from replog.testing.histories.models import Model
from replog.testing.machines import hooks
from replog.testing.machines.hooks import StateMachineFault, describe
from replog.testing.machines.loading import Made, new
from replog.testing.properties.ledger import PropertyBroken
from replog.testing.properties.safety import comparable_result
from replog.testing.simulator.workload import Step
from replog.types import Entry, Index, Term, Time

_NUMBER = struct.Struct("<Q")
_REACHED = struct.Struct("<QQQ")
"""In front of a snapshot: its index, and the cluster's time."""
_READ_SHARE = 0.25
_QUERY_PREFIX = b"?"
"""Prefixes every query, so that an empty query differs from none."""

Generate = Callable[[Random], bytes]


class FaultOfReplog(PropertyBroken):
    """Replog did something to a state machine that it must not do."""

    def __init__(self, text: str) -> None:
        super().__init__("machine", text)


class NumberedMachine(StateMachine):
    """Takes the numbers off the commands of `inner`, and puts the index on its responses.

    The workload notes whether `inner` or replog broke the contract.
    """

    def __init__(self, inner: StateMachine, workload: CommandsWorkload) -> None:
        self.inner = inner
        self.applied_index: Index = 0
        """The last index that was applied or restored."""
        self.time: Time = 0
        """The last step of the cluster's clock."""
        self.term: Term = 0
        """The last one that has begun."""
        self.cluster_version = VERSION_2
        self.restored_index: Index = 0
        self.applied: list[Index] = []
        """Indexes of the commands applied since `restored_index`."""
        self._workload = workload
        workload.machines.append(self)

    def apply(self, entry: Entry) -> bytes:
        result = self.apply_batch(entry.index, entry.term, entry.time, [entry.payload])[0]
        assert isinstance(result, bytes)
        return result

    def apply_batch(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        commands = [payload[_NUMBER.size :] for payload in payloads]
        if first_index <= self.applied_index:
            raise self._workload.replog_violation(
                f"a state machine that has applied {self.applied_index} has to apply {first_index}"
            )
        for index, command in enumerate(commands, first_index):
            if self._workload.log.setdefault(index, (term, time, command)) != (term, time, command):
                raise self._workload.replog_violation(
                    f"two state machines have to apply different commands at index {index}"
                )
            self._workload.cluster_versions[index] = self.cluster_version
            self.applied.append(index)
        self.applied_index = first_index + len(payloads) - 1
        with self._workload.noting_faults():
            where = f"the batch of the commands at {first_index} to {self.applied_index}"
            results = hooks.apply_batch(self.inner, first_index, term, time, commands, where)
        for index, result in enumerate(results, first_index):
            self._workload.results.setdefault(index, set()).add(comparable_result(result))
        return results

    def advance(self, time: Time) -> None:
        self.time = time
        self._workload.steps.setdefault(self.applied_index, set()).add((time, 0))
        with self._workload.noting_faults():
            hooks.notify(self.inner, "advance", time)

    def begin_term(self, term: Term) -> None:
        self.term = term
        self._workload.steps.setdefault(self.applied_index, set()).add((self.time, term))
        with self._workload.noting_faults():
            hooks.notify(self.inner, "begin_term", term)

    def set_cluster_version(self, version: int) -> None:
        self.cluster_version = version
        with self._workload.noting_faults():
            hooks.notify(self.inner, "set_cluster_version", version)

    def wakes_at(self) -> Time | None:
        return self.inner.wakes_at()

    def query(self, request: bytes) -> bytes:
        """The state's index and the response of `inner`. Without a request, only the index."""
        stamp = _NUMBER.pack(self.applied_index)
        if not request:
            return stamp
        with self._workload.noting_faults():
            response = hooks.query(self.inner, request[len(_QUERY_PREFIX) :])
        return stamp + (response if isinstance(response, bytes) else b"refused: " + response.kind.encode())

    def snapshot(self) -> SnapshotWriter:
        with self._workload.noting_faults():
            inner = hooks.snapshot(self.inner, f"at index {self.applied_index}")
        return _NumberedSnapshot((self.applied_index, self.time, self.term), inner, self._workload)

    def restore(self, source: BinaryIO) -> None:
        body = source.read()
        if crc32(body) not in self._workload.snapshots:
            raise self._workload.replog_violation(
                f"a state machine has to restore {len(body)} bytes that were never written as a snapshot"
            )
        index, self.time, self.term = _REACHED.unpack_from(body)
        with self._workload.noting_faults():
            hooks.restore(
                self.inner, BytesIO(body[_REACHED.size :]), f"the snapshot at index {index} cannot be restored"
            )
        self.applied_index = self.restored_index = index
        self.applied = []
        self._workload.restored += 1

    def state_digest(self) -> bytes:
        with self._workload.noting_faults():
            return hooks.state_digest(self.inner)


class _NumberedSnapshot:
    def __init__(self, reached: tuple[Index, Time, Term], inner: SnapshotWriter, workload: CommandsWorkload) -> None:
        self._reached, self._inner, self._workload = reached, inner, workload
        workload.unwritten[self] = inner

    def write(self, sink: BinaryIO) -> None:
        self._workload.unwritten.pop(self, None)
        body = BytesIO(_REACHED.pack(*self._reached))
        body.seek(0, SEEK_END)
        with self._workload.noting_faults():
            hooks.write(self._inner, body, f"at index {self._reached[0]}")
        self._workload.snapshots.add(crc32(body.getvalue()))
        sink.write(body.getvalue())


class CommandsWorkload:
    """A `replog.testing.simulator.workload.Workload`. Call `validate` after the run."""

    model: Model | None = None

    def __init__(self, make: Made, generate: Generate, queries: Sequence[bytes], *, compare_snapshots: bool) -> None:
        self._make, self._generate, self._queries = make, generate, queries
        self._compare_snapshots = compare_snapshots
        self._has_digest = bool(new(make).state_digest())
        self.log: dict[Index, tuple[Term, Time, bytes]] = {}
        """Every command that any node applied."""
        self.results: dict[Index, set[object]] = {}
        """The results of the command at each index. Deterministic machines give only one."""
        self.states: dict[tuple[Index, Time, Term], set[int]] = {}
        """Digests of the states at each index and time. Deterministic machines have only one."""
        self.cluster_versions: dict[Index, int] = {}
        """Under which one each command was applied."""
        self.steps: dict[Index, set[tuple[Time, Term]]] = {}
        """What has happened between the command at each index and the next one: steps of the
        cluster's clock, with the term 0, and the beginnings of terms.
        """
        self.snapshots: set[int] = set()
        """Checksums of all snapshots that were written."""
        self.unwritten: dict[object, SnapshotWriter] = {}
        """The snapshots that nodes have taken and not written, as when they crashed first."""
        self.machines: list[NumberedMachine] = []
        self.fault: StateMachineFault | None = None
        """The first rule that a state machine violated.

        It is recorded here because the state machine's caller may swallow the exception.
        """
        self._wrong = ""
        """The first thing that replog did to a machine and must not do. Empty: nothing."""
        self.restored = 0
        """States that nodes took from snapshots, after a restart or from another node."""

    @contextmanager
    def noting_faults(self) -> Iterator[None]:
        try:
            yield
        except StateMachineFault as fault:
            self.fault = self.fault or fault
            raise

    def replog_violation(self, text: str) -> FaultOfReplog:
        """Note what replog did wrong. The caller raises the exception that this returns."""
        self._wrong = self._wrong or text
        return FaultOfReplog(text)

    def machines_differ(self) -> bool:
        """Whether two machines had different states or results at the same index."""
        return any(count > 1 for count in (*map(len, self.states.values()), *map(len, self.results.values())))

    def fault_of_replog(self) -> str:
        """What replog did wrong to some machine. Empty: nothing."""
        if self._wrong:
            return self._wrong
        for machine in self.machines:
            expected = [index for index in self.log if machine.restored_index < index <= machine.applied_index]
            if sorted(expected) != machine.applied:
                missed = sorted(set(expected) - set(machine.applied))
                return (
                    f"a state machine that has applied {machine.applied_index} was not given the commands at"
                    f" {missed[:5]}"
                )
        return ""

    def machine(self) -> StateMachine:
        return NumberedMachine(new(self._make), self)

    def generate(self, random: Random, number: int) -> Step:
        if random.random() < _READ_SHARE:
            if not self._queries:
                return Step(key="", kind="get", args=(b"",))  # a bare read: its index is still checked
            query = _QUERY_PREFIX + self._queries[int(random.random() * len(self._queries))]
            return Step(key="", kind="get", args=(query,), query=query)
        command = self._generate(random)
        return Step(key="", kind="command", args=(command,), payload=_NUMBER.pack(number) + command)

    def number(self, payload: bytes) -> int | None:
        number: int = _NUMBER.unpack_from(payload)[0]
        return number

    def result(self, step: Step, response: bytes | CommandError) -> Any:
        """The result of a command. Of a query: (index of the state, response)."""
        if step.kind == "get" and isinstance(response, bytes):
            return _NUMBER.unpack_from(response)[0], response[_NUMBER.size :]
        return response

    def digest(self, machine: StateMachine) -> int | None:
        assert isinstance(machine, NumberedMachine)
        if self._has_digest:
            digest = crc32(machine.state_digest())
        elif self._compare_snapshots:
            digest = crc32(self._body(machine))
        else:
            return None
        self.states.setdefault((machine.applied_index, machine.time, machine.term), set()).add(digest)
        return digest

    def comparable(self, machine: StateMachine) -> bytes:
        assert isinstance(machine, NumberedMachine)
        return self._body(machine) if self._compare_snapshots else machine.state_digest()

    def _body(self, machine: NumberedMachine) -> bytes:
        with self.noting_faults():
            return hooks.snapshot_bytes(machine.inner, f"at index {machine.applied_index}")

    def validate(self, history: Sequence[Operation]) -> str:
        """A response that a client got and a single machine would not give. Empty: there is none.

        Raises `FaultOfReplog` and `StateMachineFault`.
        """
        writes = {each.index: each for each in history if each.kind == "command" and each.outcome == "ok"}
        reads: dict[Index, list[Operation]] = {}
        for operation in history:
            if operation.kind == "get" and operation.outcome == "ok":
                reads.setdefault(operation.result[0], []).append(operation)
        alone = CommandsWorkload(self._make, self._generate, (), compare_snapshots=False)
        machine = NumberedMachine(new(self._make), alone)
        for index in [0, *sorted(self.log)]:
            if index:
                term, time, command = self.log[index]
                if self.cluster_versions[index] != machine.cluster_version:
                    machine.set_cluster_version(self.cluster_versions[index])
                (result,) = machine.apply_batch(index, term, time, [_NUMBER.pack(0) + command])
                write = writes.get(index)
                if write is not None and comparable_result(write.result) not in self.results[index]:
                    raise FaultOfReplog(
                        f"client {write.client} got {describe(write.result)} for the command at index {index}, which no"
                        " state machine returned"
                    )
                if write is not None and comparable_result(write.result) != comparable_result(result):
                    return (
                        f"client {write.client} got {describe(write.result)} for command {describe(command)} at index"
                        f" {index}; a sequential replay of the log returns {describe(result)}"
                    )
            wrong = _mismatches(machine, reads.get(index, []))
            for time, term in sorted(self.steps.get(index, ())):
                if term:
                    machine.begin_term(term)
                else:
                    machine.advance(time)
                wrong = _mismatches(machine, wrong)
            if wrong:
                operation, response = wrong[0], _response(machine, wrong[0])
                return (
                    f"client {operation.client} got {describe(operation.result[1])} for query"
                    f" {describe(operation.args[0][len(_QUERY_PREFIX) :])} at index {index}; a sequential replay of"
                    f" the log returns {describe(response)}"
                )
        return ""


def _mismatches(machine: NumberedMachine, reads: Sequence[Operation]) -> list[Operation]:
    """Those of `reads` that got another response than `machine` gives now."""
    return [operation for operation in reads if operation.result[1] != _response(machine, operation)]


def _response(machine: NumberedMachine, operation: Operation) -> bytes:
    return machine.query(operation.args[0])[_NUMBER.size :]
