"""Decides who may write next, from the write lock, the handover and the deferred writes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future

from replog.cluster_version import VERSION_11, VERSION_14, VERSION_15
from replog.sqlite import protocol
from replog.sqlite.protocol import SQLReply, Status, connection_of, describe
from replog.sqlite.service import kills
from replog.sqlite.service.deferred import DeferredWrites
from replog.sqlite.service.flushes import Flushes
from replog.sqlite.service.handover import Handover
from replog.sqlite.service.jobs import Job, Jobs, resolve
from replog.sqlite.service.lock import WriteLock
from replog.sqlite.service.speculator import Speculator
from replog.sqlite.service.worker import Worker
from replog.types import Term


class Writers:
    """All methods run on the event loop."""

    def __init__(
        self, worker: Worker, speculator: Speculator, handover: Handover, jobs: Jobs, flushes: Flushes
    ) -> None:
        self._worker, self._speculator, self._jobs = worker, speculator, jobs
        self.lock, self.handover = WriteLock(), handover
        self.deferred = DeferredWrites(worker, speculator, self.lock, jobs, flushes)
        self._held_for_handover: list[Future[bytes]] = []

    def tick(self, now: float) -> None:
        self.handover.observe_role()
        self._release_after_handover()
        self.lock.expire()
        self.deferred.tick(now)

    # -- commands --

    def screen(self, payloads: Sequence[bytes]) -> Sequence[bytes]:
        """Defer the writes that need a dry run, or would overtake a transaction."""
        if not any(map(protocol.killed_by, payloads)):
            return self._screen_writes(payloads)
        screened = {each: self._screen_kill(each) for each in payloads if protocol.killed_by(each)}
        others = iter(self._screen_writes([each for each in payloads if each not in screened]))
        return [screened.get(each) or next(others) for each in payloads]

    def _screen_kill(self, command: bytes) -> bytes:
        """A kill acts before it is applied, since an earlier command may wait for its target."""
        activity_id = protocol.killed_by(command)
        is_recorded = (
            self._worker.cluster_version >= VERSION_15
            and not any(job.reader and job.origin.id == activity_id for job in self._jobs.by_query.values())
            and self.lock.take_over(activity_id, connection_of(command))
        )
        self._kill(activity_id)
        return kills.recording(command) if is_recorded else _in_place_of(command)

    def _screen_writes(self, payloads: Sequence[bytes]) -> Sequence[bytes]:
        lock = self.lock
        if lock.killed:
            payloads = [_in_place_of(each) if connection_of(each) in lock.killed else each for each in payloads]
        if self.handover.is_waiting:
            payloads = [each if self.handover.passes(each) else _in_place_of(each) for each in payloads]
        is_contended = lock.is_contended
        if payloads and not is_contended:  # the next transaction waits until these are applied
            lock.acquire(last := connection_of(payloads[-1]), is_exclusive=False)
            lock.on_proposed(last, is_write=True)
        return [
            each
            if not each.startswith(protocol.FORMAT)
            or (self.deferred.passes(each) and (not is_contended or self._admit_from_holder(each)))
            else _in_place_of(each)
            for each in payloads
        ]

    def _admit_from_holder(self, command: bytes) -> bool:
        if is_holder := self.lock.is_held_by(connection := connection_of(command)):
            self.lock.on_proposed(connection, is_write=protocol.is_write(command))
        return is_holder

    def on_applied(self, payload: bytes, term: Term) -> None:
        self._speculator.gate.on_applied(payload)
        if activity_id := protocol.killed_by(payload):
            self._kill(activity_id)
        else:
            self.handover.on_applied(payload, term)
        connection, is_write = connection_of(payload), protocol.is_write(payload)
        self.lock.on_applied(connection, ends_transaction=is_write)
        self.deferred.on_applied(connection, is_write=is_write)

    def _kill(self, activity_id: str) -> None:
        if self._worker.cluster_version < VERSION_14:  # an older node would forward it for any writer
            return
        if connection := self.lock.kill(activity_id):
            self.deferred.forget(connection)
            self._speculator.end(connection)
        for (owner, _), job in self._jobs.by_query.items():
            if owner == connection:
                job.cancellation = protocol.KILLED
            elif job.reader and job.origin.id == activity_id:
                job.reader.cancel("an operator has ended it")

    # -- queries --

    def is_current(self, connection: bytes, query: protocol.Speculate | protocol.Share) -> bool:
        """Return whether the client still wants the lock. Raises if its transaction was killed."""
        if self.lock.is_overtaken(connection, query.serial, unlocks=False):
            return False
        if connection in self.lock.killed:
            raise protocol.SQLFailed(describe(protocol.interruption(protocol.KILLED)))
        return True

    def admit(
        self,
        connection: bytes,
        query: protocol.Speculate | protocol.Share,
        reply: Future[bytes],
        wake: Callable[[], None],
    ) -> Job | SQLReply | None:
        """Queue for the lock. Return the query's job or its outcome, or None if `reply` is held."""
        is_exclusive = isinstance(query, protocol.Speculate)
        if not self.lock.is_writer(connection) or (is_exclusive and self.handover.redirects(connection)):
            return SQLReply(Status.UNKNOWN_WRITER)
        if not self._may_queue(connection, query):
            self._held_for_handover.append(reply)
            self._hold(reply, Status.RUNNING, protocol.AWAITS_HANDOVER)
            return None
        dry_run, is_new = None, connection not in self.lock
        if not is_exclusive and self.deferred.needs_dry_run(connection):
            is_granted = (dry_run := self.deferred.try_dry_run(connection, wake)) is not None
        else:
            self.deferred.forget(connection)
            is_granted = self.lock.acquire(connection, is_exclusive=is_exclusive, wake=wake)
        self.lock.note(connection, query)
        if is_exclusive and (is_new or is_granted) and not self.handover.is_announced(connection):
            return SQLReply(Status.UNKNOWN_WRITER)  # it keeps its place, and logs a `Hello` while it waits
        if not is_granted:
            self._hold(reply, Status.LOCKED, self.lock.describe_holder())
            return None
        if isinstance(query, protocol.Share):
            return dry_run or SQLReply()
        return self._speculator.start(connection, query)

    def _hold(self, reply: Future[bytes], status: Status, cause: str) -> None:
        self._jobs.hold(reply, status, cause if self._worker.cluster_version >= VERSION_11 else "")

    def _may_queue(self, connection: bytes, query: protocol.Speculate | protocol.Share) -> bool:
        if isinstance(query, protocol.Share):
            return self.handover.may_propose(connection)
        return self.handover.admits(connection, resumes=_resumes(query))

    def unlock(self, connection: bytes, query: protocol.Unlock) -> Status:
        if query.keeps_lock:
            self._cancel_speculations(connection, query.serial)
        elif self.lock.is_overtaken(connection, query.serial, unlocks=True):
            return Status.STALE
        else:
            self._release(connection, query.serial)
        return Status.DONE

    def _cancel_speculations(self, connection: bytes, serial: int) -> None:
        """Interrupt the statements before `serial`, including one that has yet to arrive."""
        self.lock.is_overtaken(connection, serial, unlocks=True)
        for (owner, earlier), job in self._jobs.by_query.items():
            if owner == connection and earlier < serial:
                job.cancellation = job.cancellation or "interrupted"

    def _release(self, connection: bytes, serial: int) -> None:
        if self.lock.is_held_by(connection):
            self._speculator.end(connection)
        self.lock.give_up(connection)
        self.lock.killed.discard(connection)
        self.handover.has_no_lock(connection)
        self.deferred.forget(connection)
        for (owner, earlier), job in self._jobs.by_query.items():
            if owner == connection:
                job.cancellation = "interrupted"
                if job.reader and not job.is_delivered and earlier < serial:
                    job.reader.cancel("its client has cancelled it")
        self._release_after_handover()

    def _release_after_handover(self) -> None:
        """Let the clients that a new leader has held back repeat their queries at once."""
        if self._held_for_handover and not self.handover.is_waiting:
            held, self._held_for_handover = self._held_for_handover, []
            for reply in held:
                resolve(reply, Status.RUNNING)


def _in_place_of(command: bytes) -> bytes:
    """What the leader logs for a command that must wait. Its result makes the client repeat it."""
    return protocol.pack(connection_of(command), protocol.Hello())


def _resumes(query: protocol.Speculate) -> bool:
    """Whether its transaction has already had the lock. Drivers before 0.16.0 do not say so."""
    has_written = any(step.digest and step.kind is protocol.StepKind.WRITE for step in query.steps)
    return query.resumes or bool(query.after) or has_written
