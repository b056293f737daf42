"""The simulator's own state machine and workload: a small key-value store.

A `Workload` creates the state machine, generates the clients' operations, and checks the responses.
`replog.testing.machines.workload` has one for any other state machine.
"""

from __future__ import annotations

import io
import json
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, BinaryIO, Protocol
from zlib import crc32

from replog.statemachine import BytesSnapshot, CommandError, StateMachine
from replog.testing.histories.history import Operation
from replog.testing.histories.models import Model, RegisterModel
from replog.testing.properties.safety import Monitor
from replog.testing.shell.hosts import HOST
from replog.testing.simulator.clock import VirtualClock
from replog.types import Entry, Index, NodeId, SnapshotWriter, Term, Time

_MASK = (1 << 64) - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """One operation that a client is about to do."""

    key: str
    kind: str
    args: tuple[Any, ...] = ()
    payload: bytes | None = None
    """The command to propose. None for a read."""
    query: bytes = b""
    """For a read: the request for `StateMachine.query`."""


class Workload(Protocol):
    """The operations that clients send to a state machine, and how to check the responses."""

    model: Model | None
    """The model for the linearizability search. If None, only the indexes are checked."""

    def machine(self) -> StateMachine:
        """A new, empty state machine."""

    def generate(self, random: Random, number: int) -> Step:
        """The next operation. `number` is never used twice."""

    def number(self, payload: bytes) -> int | None:
        """The number that `generate` put into a command, to detect duplicates; or None."""

    def result(self, step: Step, response: bytes | CommandError) -> Any:
        """The response as the history shows it."""

    def digest(self, machine: StateMachine) -> int | None:
        """A digest of the whole state, quick enough for every command.

        None: there is none, and states are compared only at the end, by their snapshots.
        """

    def comparable(self, machine: StateMachine) -> bytes:
        """Bytes for the comparison at the end. They must be equal exactly if the states are."""


class KvMachine(StateMachine):
    """A key-value store that keeps a digest of its state up to date.

    A command is ``number kind key [value [expected]]`` with spaces in between. The kinds are put,
    cas, delete, hold, and poison, which raises. Hold takes a lock for the given milliseconds,
    unless it is taken.
    """

    __slots__ = ("digest", "locks", "values")

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.locks: dict[bytes, Time] = {}
        """When each one is free again."""
        self.digest = 0
        """The sum of a hash for each key and value. So a command changes only one term of it."""

    def advance(self, time: Time) -> None:
        for name in [name for name, free_at in self.locks.items() if free_at <= time]:
            self.digest = self.digest - _pair_digest(name, b"%d" % self.locks.pop(name)) & _MASK

    def wakes_at(self) -> Time | None:
        return min(self.locks.values(), default=None)

    def apply(self, entry: Entry) -> bytes:
        _, kind, key, *rest = entry.payload.split(b" ")
        if kind == b"put":
            self._set(key, rest[0])
            return b""
        if kind == b"cas":
            if self.values.get(key) != rest[1]:
                return b"0"
            self._set(key, rest[0])
            return b"1"
        if kind == b"delete":
            old = self.values.pop(key, None)
            if old is None:
                return b"0"
            self.digest = self.digest - _pair_digest(key, old) & _MASK
            return b"1"
        if kind == b"hold":
            if key in self.locks:
                return b"0"
            self.locks[key] = entry.time + int(rest[0])
            self.digest = self.digest + _pair_digest(key, b"%d" % self.locks[key]) & _MASK
            return b"1"
        raise ValueError("poison")

    def _set(self, key: bytes, value: bytes) -> None:
        old = self.values.get(key)
        digest = self.digest + _pair_digest(key, value)
        if old is not None:
            digest -= _pair_digest(key, old)
        self.digest = digest & _MASK
        self.values[key] = value

    def query(self, request: bytes) -> bytes:
        return self.values.get(request, b"")

    def state_digest(self) -> bytes:
        return self.digest.to_bytes(8, "little")

    def snapshot(self) -> SnapshotWriter:
        values = {key.decode(): value.decode() for key, value in sorted(self.values.items())}
        locks = {name.decode(): free_at for name, free_at in sorted(self.locks.items())}
        return BytesSnapshot(json.dumps([values, locks]).encode())

    def restore(self, source: BinaryIO) -> None:
        pairs, locks = json.loads(source.read())
        self.values = {key.encode(): value.encode() for key, value in pairs.items()}
        self.locks = {name.encode(): free_at for name, free_at in locks.items()}
        self.digest = (
            sum(_pair_digest(key, value) for key, value in self.values.items())
            + sum(_pair_digest(name, b"%d" % free_at) for name, free_at in self.locks.items())
        ) & _MASK


def _pair_digest(key: bytes, value: bytes) -> int:
    return crc32(value, crc32(key)) * 0x9E3779B97F4A7C15 & _MASK


class KvModel(RegisterModel):
    """The register, and a command that fails: its result is the exception, and nothing changes.

    Whether a lock was free depends on the time: S17 and the digests check that.
    """

    def step(self, state: Any, operation: Operation) -> tuple[bool, Hashable]:
        if operation.kind == "hold":
            return True, state
        if operation.kind == "poison":
            return operation.outcome != "ok" or operation.result == "ValueError", state
        return super().step(state, operation)


@dataclass(slots=True, kw_only=True)
class KvWorkload:
    """Puts, gets, cas and deletes over a few keys.

    Every value is written only once, so that a read says which write it saw.
    """

    keys: int = 5
    read_share: float = 0.4
    padding_bytes: int = 0
    """Extra bytes, up to which commands get longer, so that segments fill."""
    next_padding_bytes: int = 0
    """Extra bytes for the next put only. They are not stored."""
    model: Model | None = None

    def __post_init__(self) -> None:
        self.model = KvModel()

    def machine(self) -> StateMachine:
        return KvMachine()

    def generate(self, random: Random, number: int) -> Step:
        key = f"k{int(random.random() * self.keys)}"
        roll = random.random()
        if roll < self.read_share:
            return Step(key=key, kind="get", query=key.encode())
        roll = (roll - self.read_share) / (1 - self.read_share)
        value = f"v{number}" + "." * int(random.random() * self.padding_bytes)
        if roll < 0.6:
            padding, self.next_padding_bytes = " " * self.next_padding_bytes, 0
            return Step(key=key, kind="put", args=(value,), payload=f"{number} put {key} {value}{padding}".encode())
        if roll < 0.85:
            expected = f"v{max(0, number - 1 - int(random.random() * 8))}"
            return Step(
                key=key, kind="cas", args=(expected, value), payload=f"{number} cas {key} {value} {expected}".encode()
            )
        if roll < 0.94:
            return Step(key=key, kind="delete", payload=f"{number} delete {key}".encode())
        if roll < 0.98:
            milliseconds = 20 + number * 37 % 700
            return Step(key="locks", kind="hold", payload=f"{number} hold lock-{key} {milliseconds}".encode())
        return Step(key="poison", kind="poison", payload=f"{number} poison {key}".encode())

    def number(self, payload: bytes) -> int | None:
        return int(payload[: payload.index(b" ")])

    def result(self, step: Step, response: bytes | CommandError) -> Any:
        if isinstance(response, CommandError):
            return response.kind
        if step.kind == "get":
            return response.decode() or None
        return None if step.kind == "put" else response == b"1"

    def digest(self, machine: StateMachine) -> int | None:
        return machine.digest if isinstance(machine, KvMachine) else None

    def comparable(self, machine: StateMachine) -> bytes:
        return snapshot_body(machine)


def snapshot_body(machine: StateMachine) -> bytes:
    """The bytes of a snapshot of the state as it is now."""
    sink = io.BytesIO()
    machine.snapshot().write(sink)
    return sink.getvalue()


class WatchedMachine(StateMachine):
    """Passes every call on to the state machine of the workload.

    After each command and each step of the time it reports the digest of the state. If there is
    none, it reports that of the command's result.

    A replica takes whatever a state machine raises for a result. So an exception of a property, or
    one that the state machine should not raise, aborts the run.
    """

    def __init__(self, workload: Workload, node: NodeId, properties: Monitor, clock: VirtualClock) -> None:
        self.inner = workload.machine()
        self._workload, self._node, self._properties, self._clock = workload, node, properties, clock
        self.next_call_seconds = 0.0
        """For how long the next command, query or snapshot blocks the node's event loop."""

    def _take_time(self) -> None:
        if self.next_call_seconds and HOST.get() is not None:  # the checks call from outside the node
            self._clock.loop.block(self.next_call_seconds)
            self.next_call_seconds = 0.0

    def apply(self, entry: Entry) -> bytes:
        result = self.apply_batch(entry.index, entry.term, entry.time, [entry.payload])[0]
        assert isinstance(result, bytes)
        return result

    def apply_batch(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        inner, workload, results = self.inner, self._workload, list[bytes | CommandError]()
        with self._clock.aborting(BaseException):
            for index, payload in enumerate(payloads, first_index):
                (result,) = inner.apply_batch(index, term, time, [payload])
                results.append(result)
                if (number := workload.number(payload)) is not None:
                    self._properties.on_command(self._node, index, number, result)
                if (digest := workload.digest(inner)) is None:
                    digest = crc32(result if isinstance(result, bytes) else result.kind.encode())
                self._properties.on_state(self._node, index, time, digest)
        self._take_time()
        return results

    def advance(self, time: Time) -> None:
        with self._clock.aborting(BaseException):
            self.inner.advance(time)
            digest = self._workload.digest(self.inner)
            if digest is not None:
                self._properties.on_advanced(self._node, time, digest)

    def begin_term(self, term: Term) -> None:
        with self._clock.aborting(BaseException):
            self.inner.begin_term(term)

    def set_cluster_version(self, version: int) -> None:
        self._properties.ledger.records[self._node].machine_version = version
        self.inner.set_cluster_version(version)

    def wakes_at(self) -> Time | None:
        return self.inner.wakes_at() if self._properties.ledger.machines_wake else None

    def query(self, request: bytes) -> bytes:
        self._take_time()
        return self.inner.query(request)

    def snapshot(self) -> SnapshotWriter:
        self._take_time()
        with self._clock.aborting(BaseException):
            return self.inner.snapshot()

    def restore(self, source: BinaryIO) -> None:
        self.inner.restore(source)

    def check_restored(self, index: Index, time: Time) -> None:
        if (digest := self._workload.digest(self.inner)) is not None:
            empty = self._workload.digest(self._workload.machine())
            self._properties.on_restore(self._node, index, time, digest, empty)

    def snapshot_bytes(self) -> bytes:
        """The bytes that must be equal for equal states."""
        return self._workload.comparable(self.inner)
