"""Decides which connection may write next.

A transaction runs its statements on the leader before they are logged, and commits only if no other
write has been applied meanwhile. Three parts keep other writes out of its way, or out of the log:

- the `WriteLock` queues the writers, so that a transaction does not conflict at its commit;
- the `Handover` lets an interrupted transaction go first on a new leader;
- `DeferredWrites` holds a costly write back until a dry run has shown that it ends.

Writers arrive in two ways. A *command* is screened just before it is logged, and one that must wait
is replaced by a `Hello`, whose result makes the client repeat it. A *query* asks for the lock:
`Speculate` for a transaction, and `Share` for a single statement.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future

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
    """The writers of one node. All methods run on the event loop."""

    def __init__(
        self, worker: Worker, speculator: Speculator, handover: Handover, jobs: Jobs, flushes: Flushes
    ) -> None:
        self._worker, self._speculator, self._jobs = worker, speculator, jobs
        self.lock, self.handover = WriteLock(), handover
        self.deferred = DeferredWrites(worker, speculator, self.lock, jobs, flushes)
        self._held_for_handover: list[Future[bytes]] = []
        """The replies to the queries that wait for the end of the handover."""

    def tick(self, now: float) -> None:
        self.handover.observe_role()
        self._release_after_handover()
        self.lock.expire()
        self.deferred.tick(now)

    # -- commands --

    def screen(self, payloads: Sequence[bytes]) -> Sequence[bytes]:
        """Return the command to log for each of `payloads`: itself, or a replacement."""
        if not any(map(protocol.killed_by, payloads)):
            return self._screen_writes(payloads)
        # The kills go first, so that no command of a killed transaction passes in the same batch.
        screened_kills = {each: self._screen_kill(each) for each in payloads if protocol.killed_by(each)}
        screened_writes = iter(self._screen_writes([each for each in payloads if each not in screened_kills]))
        return [screened_kills[each] if each in screened_kills else next(screened_writes) for each in payloads]

    def _screen_kill(self, command: bytes) -> bytes:
        """A kill acts before it is applied, since an earlier command may wait for its target."""
        activity_id = protocol.killed_by(command)
        is_recorded = self._take_lock_to_record(activity_id, connection_of(command))
        self._kill(activity_id)
        return kills.recording(command) if is_recorded else _in_place_of(command)

    def _take_lock_to_record(self, activity_id: str, connection: bytes) -> bool:
        """Return whether a kill is logged as a write, so that no leader resumes its target."""
        if any(job.reader and job.origin.id == activity_id for job in self._jobs.by_query.values()):
            return False  # the target is a read, which has no transaction to resume
        # This fails if another transaction has the lock, since the write would make it conflict.
        return self.lock.take_over(activity_id, connection)

    def _screen_writes(self, payloads: Sequence[bytes]) -> Sequence[bytes]:
        lock = self.lock
        if lock.killed:  # the client of a killed transaction may still send its commit
            payloads = [_in_place_of(each) if connection_of(each) in lock.killed else each for each in payloads]
        if self.handover.is_waiting:  # an insert could take the rowid of the interrupted transaction
            payloads = [each if self.handover.passes(each) else _in_place_of(each) for each in payloads]
        is_contended = lock.is_contended
        if payloads and not is_contended:
            # A transaction that began before this batch is applied would run on an outdated state.
            # A share of the lock in the name of the last command makes it wait for the whole batch.
            last = connection_of(payloads[-1])
            lock.acquire(last, is_exclusive=False)
            lock.on_proposed(last, is_write=True)
        return [
            each if self._admit_command(each, is_contended=is_contended) else _in_place_of(each) for each in payloads
        ]

    def _admit_command(self, command: bytes, *, is_contended: bool) -> bool:
        """Return whether `command` is logged now, and if so note that in its claim on the lock."""
        if not command.startswith(protocol.FORMAT):
            return True  # it is not of this service's protocol, so `apply` deals with it
        if not self.deferred.passes(command):
            return False  # it may run for long on every node, and has had no dry run yet
        if not is_contended:
            return True  # no transaction holds the lock or waits for it
        connection = connection_of(command)
        if not self.lock.is_held_by(connection):
            return False  # it would overtake a transaction, whose commit would then conflict
        self.lock.on_proposed(connection, is_write=protocol.is_write(command))
        return True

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
        """End the transaction or the read with this id, if it runs on this node."""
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
        """Queue for the lock. Return the query's job or its outcome, or None if `reply` is held.

        `wake` is called when a lock that is refused now has been granted. The outcome
        `UNKNOWN_WRITER` makes the client log a `Hello`, and then repeat its query.
        """
        is_exclusive = isinstance(query, protocol.Speculate)
        if not self.lock.is_writer(connection):
            # A reader may send any query. Only an applied command proves the writer role.
            return SQLReply(Status.UNKNOWN_WRITER)
        if is_exclusive and self.handover.redirects(connection):
            # This node is a follower. The `Hello` leads the client to the leader and its lock.
            return SQLReply(Status.UNKNOWN_WRITER)
        if not self._may_queue(connection, query):
            # This new leader still waits for the transaction that had the previous leader's lock.
            self._held_for_handover.append(reply)
            self._jobs.hold(reply, Status.RUNNING, protocol.AWAITS_HANDOVER)
            return None

        is_new_in_queue = connection not in self.lock
        if not is_exclusive and self.deferred.needs_dry_run(connection):
            dry_run = self.deferred.try_dry_run(connection, wake)
            is_granted = dry_run is not None
        else:
            dry_run = None
            self.deferred.forget(connection)  # the client has given up any write that was deferred
            is_granted = self.lock.acquire(connection, is_exclusive=is_exclusive, wake=wake)
        self.lock.note(connection, query)

        if is_exclusive and (is_new_in_queue or is_granted) and not self.handover.is_announced(connection):
            # A next leader would wait only for connections with a recent `Hello` in the log. This
            # one keeps its place in the queue while it logs one.
            return SQLReply(Status.UNKNOWN_WRITER)
        if not is_granted:
            self._jobs.hold(reply, Status.LOCKED, self.lock.describe_holder())
            return None
        if isinstance(query, protocol.Share):
            return dry_run or SQLReply()
        return self._speculator.start(connection, query)

    def _may_queue(self, connection: bytes, query: protocol.Speculate | protocol.Share) -> bool:
        if isinstance(query, protocol.Share):
            return self.handover.may_propose(connection)
        return self.handover.admits(connection, resumes=_resumes(query))

    def unlock(self, connection: bytes, query: protocol.Unlock) -> Status:
        """Handle a rollback, or the cancellation of a statement within a transaction."""
        if query.keeps_lock:
            self._cancel_speculations(connection, query.serial)
        elif self.lock.is_overtaken(connection, query.serial, unlocks=True):
            return Status.STALE  # the connection's next transaction has already asked for the lock
        else:
            self._release(connection, query.serial)
        return Status.DONE

    def _cancel_speculations(self, connection: bytes, serial: int) -> None:
        """Interrupt the statements before `serial`, including one that has yet to arrive."""
        self.lock.is_overtaken(connection, serial, unlocks=True)  # records the serial for `is_current`
        for (owner, earlier), job in self._jobs.by_query.items():
            if owner == connection and earlier < serial:
                job.cancellation = job.cancellation or "interrupted"

    def _release(self, connection: bytes, serial: int) -> None:
        """End the connection's transaction, and everything that it still has running."""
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
    """Whether its transaction has already had the lock."""
    return query.resumes or bool(query.after)
