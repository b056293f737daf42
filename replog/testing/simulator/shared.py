"""What nodes and clients share: the simulator's parts, and the observed state machine."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import BinaryIO, Protocol
from zlib import crc32

from replog.statemachine import CommandError, StateMachine
from replog.testing.properties.ledger import Ledger
from replog.testing.properties.monitor import Monitor
from replog.testing.simulator.clock import VirtualClock
from replog.testing.simulator.coverage import Coverage
from replog.testing.simulator.profiles import Weather
from replog.testing.simulator.workload import Workload
from replog.types import Entry, Index, NodeId, SnapshotWriter, Term, Time


class World(Protocol):
    clock: VirtualClock
    coverage: Coverage
    ledger: Ledger
    properties: Monitor
    weather: Weather
    workload: Workload


class WatchedMachine(StateMachine):
    """Passes every call on to the state machine of the workload.

    After each command and each step of the time it reports the digest of the state. If there is
    none, it reports that of the command's result.

    A replica takes whatever a state machine raises for a result. So an exception of a property, or
    one that the state machine should not raise, is kept in `broken`. The simulator looks there.
    """

    def __init__(self, workload: Workload, node: NodeId, properties: Monitor) -> None:
        self.broken: BaseException | None = None
        self.inner = workload.machine()
        self._workload, self._node, self._properties = workload, node, properties

    def apply(self, entry: Entry) -> bytes:
        result = self.apply_batch(entry.index, entry.term, entry.time, [entry.payload])[0]
        assert isinstance(result, bytes)
        return result

    def apply_batch(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        with self._kept():
            return self._apply_watched(first_index, term, time, payloads)

    @contextmanager
    def _kept(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self.broken = self.broken or error
            raise

    def _apply_watched(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        inner, workload, results = self.inner, self._workload, list[bytes | CommandError]()
        for index, payload in enumerate(payloads, first_index):
            answered = inner.apply_batch(index, term, time, [payload])
            results += answered
            number, result = workload.number(payload), answered[0]
            if number is not None:
                self._properties.all.on_command(self._node, index, number, result)
            digest = workload.digest(inner)
            if digest is None:
                digest = crc32(result if isinstance(result, bytes) else result.kind.encode())
            self._properties.all.on_state(self._node, index, time, digest)
        return results

    def advance(self, time: Time) -> None:
        with self._kept():
            self.inner.advance(time)
            digest = self._workload.digest(self.inner)
            if digest is not None:
                self._properties.all.on_advanced(self._node, time, digest)

    def begin_term(self, term: Term) -> None:
        with self._kept():
            self.inner.begin_term(term)

    def set_cluster_version(self, version: int) -> None:
        self._properties.ledger.records[self._node].machine_version = version
        self.inner.set_cluster_version(version)

    def wakes_at(self) -> Time | None:
        return self.inner.wakes_at() if self._properties.ledger.machines_wake else None

    def query(self, request: bytes) -> bytes:
        return self.inner.query(request)

    def snapshot(self) -> SnapshotWriter:
        with self._kept():
            return self.inner.snapshot()

    def restore(self, source: BinaryIO) -> None:
        self.inner.restore(source)

    def snapshot_bytes(self) -> bytes:
        """The bytes that must be equal for equal states."""
        return self._workload.comparable(self.inner)
