"""Clients that send operations to the presumed leader, and record the responses.

A refusal (`NotLeader`, `Busy`, `Unavailable`) means that nothing was applied, and the client sends
a new operation to another node. After a timeout the outcome is unknown, the operation has no end in
the history, and the client continues.

Clients with sessions retry instead. They number their commands with the code of `ReplogClient`, or
continue with the numbers that a node assigned, as `Node.propose` does. Their requests are lost with
a node, or arrive late, twice, at a different node, or long after the response.
"""

from __future__ import annotations

from asyncio import Future
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

from replog.client.sessions import NumberedBatch, SessionSource
from replog.deprecated import testing as old_names
from replog.errors import (
    CommandFailed,
    NotLeader,
    OutcomeUnknown,
    ReplogError,
    SessionExpired,
    TryElsewhere,
    TryLater,
)
from replog.replica.pending import Interrupted
from replog.replica.sessions.table import SESSION_MS_MAX, Limits
from replog.rpc import client_pb2 as pb
from replog.statemachine import CommandError
from replog.testing.histories.history import NEVER, Operation, Outcome
from replog.testing.properties.ledger import PropertyBroken
from replog.testing.simulator.clock import MILLISECOND, SECOND
from replog.testing.simulator.node import SimulatedNode, World
from replog.testing.simulator.workload import Step
from replog.types import Index, NodeId, Numbers, Refusal

_REQUEST_US_MAX: Final = 800
_TIMEOUT_US: Final = 3 * SECOND
_RETRY_US_MAX: Final = 6 * SECOND
"""How long a client with a session retries."""
_ATTEMPT_US_MAX: Final = 900 * MILLISECOND
"""How long it waits before it tries another node."""


def generate_limits(random: Random) -> Limits:
    """Session limits that a run of a few seconds usually reaches."""
    return Limits(
        idle_ms=random.choice((300, 1_500, SESSION_MS_MAX)),
        idle_ms_min=random.choice((50, 500)),
        sessions=random.choice((3, 20, 100_000)),
        results=random.choice((2, 65_536, 65_536)),
        all_results=random.choice((6, 262_144, 262_144)),
        gaps=random.choice((1, 1_024, 1_024)),
        unrecorded_results=random.choice((1, 10, 8_192)),
    )


class Numbered:
    """The numbers of one command, and what its client knows."""

    def __init__(self, sessions: SessionSource, given: Numbers | None = None) -> None:
        self.batch = NumberedBatch(sessions, given)
        self._sessions = sessions
        self.maybe_appended = given is not None
        """An attempt has an unknown outcome."""
        self.attempts = 0

    def numbers(self, command: bytes, known_time: int) -> Numbers:
        """For the next attempt. `known_time`: the cluster's time, as the client knows it."""
        self.batch.welcomed(known_time)
        propose = pb.Propose(commands=[command])
        self.batch.fill(propose)
        self.attempts += 1
        return Numbers(propose.session, propose.first_number, propose.opens, propose.settled, propose.drawn)

    def may_retry(self, error: ReplogError) -> bool:
        """Whether another attempt may get a response."""
        if isinstance(error, SessionExpired):
            self._sessions.cluster_time = error.time
            return not self.maybe_appended and self.batch.renew()
        if isinstance(error, OutcomeUnknown):
            self.maybe_appended = True
        return True


@dataclass(slots=True)
class ClientRequest:
    """An operation in flight."""

    client: int
    number: int
    step: Step
    start_us: int
    acknowledged_before: Index
    index: Index | None = None
    """Where its command was applied, or its read index."""
    done: bool = False
    numbered: Numbered | None = None
    """Set if the command may be retried."""


class SimulatedClients:
    """All clients of a run. `history` is what they recorded, in the order of the responses."""

    def __init__(self, world: World, random: Random, retry_random: Random, limits: Limits) -> None:
        self._world, self._random, self._retry_random, self._limits = world, random, retry_random, limits
        self._generate = old_names.method_of(world.workload, "generate", "draw")
        self._count = world.faults.clients
        self._number = 0
        self._target: dict[int, NodeId] = {}
        self._open: dict[int, ClientRequest] = {}
        self.history: list[Operation] = []
        self.completed = 0
        """Operations that succeeded."""
        self.running = False
        self.operations_max: int | None = None
        self._retry_share = retry_random.choice((0.0, 0.5, 1.0))
        self._duplicate_share = retry_random.choice((0.0, 0.05, 0.3))
        self._duplicate_us_max = retry_random.choice((5 * MILLISECOND, 500 * MILLISECOND, 4 * SECOND))
        self._sessions_max = retry_random.choice((1, 2, 100))
        """Clients share sessions, so that the commands of one overtake each other."""
        self._sessions: dict[int, SessionSource] = {}

    def begin(self) -> None:
        self.running = True
        for client in range(self._count):
            self._world.clock.after(int(self._random.random() * 50 * MILLISECOND), self._next, client)

    # --- Requests

    def _next(self, client: int) -> None:
        """Generate and send one operation, if clients are running."""
        if not self.running or (self.operations_max is not None and self._number >= self.operations_max):
            return
        self.send(client, self._choose(client))

    def _choose(self, client: int) -> NodeId:
        return self._target.get(client) or self._any_node(self._random)

    def _any_node(self, random: Random) -> NodeId:
        names = [name for name, node in self._world.nodes.items() if not node.retired]
        return names[int(random.random() * len(names))]

    def send(self, client: int, node: NodeId) -> ClientRequest:
        """Send a new operation of `client` to `node`."""
        world = self._world
        self._number = number = self._number + 1
        step = self._generate(self._random, number)
        request = ClientRequest(client, number, step, world.clock.now_us, world.ledger.acknowledged_index)
        self._open[number], self._target[client] = request, node
        if step.payload is not None and client < self._count and self._retry_random.random() < self._retry_share:
            request.numbered = Numbered(self._sessions_of(client))
            self._attempt(request)
        else:
            world.clock.after(100 + int(self._random.random() * _REQUEST_US_MAX), self._arrive, request, node)
        world.clock.after(_TIMEOUT_US if request.numbered is None else _RETRY_US_MAX, self._give_up, request)
        return request

    def _arrive(self, request: ClientRequest, name: NodeId) -> None:
        node = self._world.nodes.get(name)
        if node is None or not node.up:
            self._end(request, "refused", elsewhere=True)
        elif request.step.payload is None:
            node.read(partial(self._read_done, request, node))
        elif self._random.random() < 0.1:
            node.propose_group([request.step.payload], partial(self._command_done, request))
        else:
            node.propose(request.step.payload, partial(self._command_done, request))

    def _read_done(self, request: ClientRequest, node: SimulatedNode, future: Future[Index]) -> None:
        error = future.exception()
        if request.done:
            return
        if error is None:
            self._world.properties.on_read(node.node, future.result(), request.acknowledged_before)
            error = node.read_refusal()
        if error is not None:
            self._failed(request, error)
        else:
            assert node.machine is not None
            self._respond(request, node.machine.query(request.step.query), future.result())

    def _command_done(self, request: ClientRequest, future: Future[Any]) -> None:
        match _outcome(future):
            case Refusal(message=message):
                raise PropertyBroken("S13", f"operation {request.number} was sent once, and refused: {message}")
            case bytes() | CommandError() as result:
                self._applied(request, result)
            case _ if request.done:
                pass
            case Interrupted() as error if self._retry_share and (numbers := error.numbers_of(future)) is not None:
                # Continue with the numbers that the node assigned before it lost its leadership.
                request.numbered = Numbered(self._sessions_of(request.client), numbers)
                self._attempt(request)
            case error:
                self._failed(request, error)

    def _failed(self, request: ClientRequest, error: BaseException) -> None:
        if isinstance(error, NotLeader) and error.leader is not None:
            self._target[request.client] = error.leader
            self._end(request, "refused")
        elif isinstance(error, (TryElsewhere, TryLater)) or request.step.payload is None:
            self._end(request, "refused", elsewhere=True)
        else:
            self._give_up(request)

    def _give_up(self, request: ClientRequest) -> None:
        if not request.done:
            self._world.coverage.add("operations of unknown outcome")
            self._end(request, "unknown", elsewhere=True)

    # --- Retries. A command's attempts are counted from 1; 0 is a duplicate made by the network.

    def _sessions_of(self, client: int) -> SessionSource:
        def seconds() -> float:  # scaled, because the client's limits assume sessions of `SESSION_MS_MAX`
            return self._world.clock.now_us / SECOND * SESSION_MS_MAX / self._limits.idle_ms

        if (name := client % self._sessions_max) not in self._sessions:
            self._sessions[name] = SessionSource(seconds, partial(self._retry_random.getrandbits, 63))
        return self._sessions[name]

    def _attempt(self, request: ClientRequest) -> None:
        """Send a numbered command to the presumed leader."""
        if request.done:
            return
        assert request.numbered is not None
        assert request.step.payload is not None
        world, after, random = self._world, self._world.clock.after, self._retry_random.random
        name = self._target[request.client] = self._choose(request.client)
        known_time = world.nodes[name].cluster_time if random() < 0.5 else 0  # it may have connected long ago
        numbers = request.numbered.numbers(request.step.payload, known_time)
        attempt = request.numbered.attempts
        if attempt > 1:
            world.coverage.add("commands sent again")
        after(100 + int(random() * _REQUEST_US_MAX), self._attempt_arrives, request, attempt, name, numbers)
        after(int((0.1 + 0.9 * random()) * _ATTEMPT_US_MAX), self._retry, request, attempt, OutcomeUnknown("timed out"))
        if random() < self._duplicate_share:
            late_us = int(random() * self._duplicate_us_max)
            after(late_us, self._attempt_arrives, request, 0, self._any_node(self._retry_random), numbers)

    def _attempt_arrives(self, request: ClientRequest, attempt: int, name: NodeId, numbers: Numbers) -> None:
        node = self._world.nodes.get(name)
        assert request.step.payload is not None
        if node is None or not node.up:
            self._retry(request, attempt, NotLeader())
        else:
            node.propose_group([request.step.payload], partial(self._attempt_done, request, attempt), numbers)

    def _attempt_done(self, request: ClientRequest, attempt: int, future: Future[Any]) -> None:
        result, limits = _outcome(future), self._limits
        if isinstance(result, BaseException):
            self._retry(request, attempt, result)
        elif not isinstance(result, Refusal):
            self._applied(request, result)
        elif isinstance(result.error, SessionExpired):
            self._retry(request, attempt, result.error)
        elif not request.done and attempt:
            self._world.coverage.add("results not kept")
            if min(limits.results, limits.all_results, limits.gaps) > 100:  # enough to keep every result
                self._world.properties.on_reply(request.number, result)
            self._end(request, "unknown")

    def _retry(self, request: ClientRequest, attempt: int, error: BaseException) -> None:
        """Retry after a failed attempt, unless a later one has begun or the outcome is known."""
        if request.done or request.numbered is None or attempt != request.numbered.attempts:
            return
        assert isinstance(error, ReplogError)
        if isinstance(error, SessionExpired):
            self._world.coverage.add("sessions expired")
        if not request.numbered.may_retry(error):
            self._end(request, "unknown")
            return
        self._target.pop(request.client, None)
        if isinstance(error, NotLeader) and error.leader is not None:
            self._target[request.client] = error.leader
        self._world.clock.after(int(self._retry_random.random() * 40 * MILLISECOND), self._attempt, request)

    # --- Responses

    def _applied(self, request: ClientRequest, result: bytes | CommandError) -> None:
        ledger = self._world.ledger
        self._world.properties.on_reply(request.number, result)
        if not request.done:
            index = ledger.operation_index.get(request.number)
            ledger.acknowledged_index = max(ledger.acknowledged_index, index or 0)
            self._respond(request, result, index)

    def _respond(self, request: ClientRequest, response: bytes | CommandError, index: Index | None) -> None:
        request.index, result = index, self._world.workload.result(request.step, response)
        self._world.clock.after(50 + int(self._random.random() * _REQUEST_US_MAX), self._receive, request, result)

    def _receive(self, request: ClientRequest, result: Any) -> None:
        if not request.done:
            if request.numbered is not None:
                request.numbered.batch.answered(1)
            self.completed += 1
            self._end(request, "ok", result)

    def _end(self, request: ClientRequest, outcome: Outcome, result: Any = None, *, elsewhere: bool = False) -> None:
        request.done = True
        if request.numbered is not None:
            request.numbered.batch.settle()
        self._open.pop(request.number, None)
        clock, faults = self._world.clock, self._world.faults
        if outcome != "refused":
            self.history.append(self._operation(request, outcome, result))
        if elsewhere:
            self._target.pop(request.client, None)
        if request.client < self._count and self.running:
            mean_us = self._count * SECOND / faults.operations_per_second
            wait_us = (
                int(self._random.random() * 2 * mean_us)
                if outcome != "refused"
                else int((0.2 + self._random.random()) * 20 * MILLISECOND)
            )
            clock.after(wait_us, self._next, request.client)

    def _operation(self, request: ClientRequest, outcome: Outcome, result: Any) -> Operation:
        step = request.step
        return Operation(
            client=str(request.client),
            key=step.key,
            kind=step.kind,
            args=step.args,
            result=result,
            start=request.start_us,
            end=self._world.clock.now_us if outcome == "ok" else NEVER,
            outcome=outcome,
            index=request.index if outcome == "ok" else None,
        )

    def close(self) -> list[Operation]:
        """The history, with the operations that are still in flight as unknown."""
        for request in list(self._open.values()):
            self.history.append(self._operation(request, "unknown", None))
        self._open.clear()
        return self.history


def _outcome(future: Future[Any]) -> bytes | CommandError | BaseException:
    """The result or error of one command, whether it was proposed alone or as a group."""
    match future.exception():
        case None:
            result: bytes | list[bytes | CommandError] = future.result()
            return result if isinstance(result, bytes) else result[0]
        case CommandFailed(kind=kind, detail=message):
            return CommandError(kind, message)
        case SessionExpired() as expired:
            return Refusal(expired)
        case error:
            return error
