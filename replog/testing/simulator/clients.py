"""Clients that send operations to the presumed leader, and record the responses.

A refusal (`NotLeader`, `Busy`, `Unavailable`) means that nothing was applied, and the client sends
a new operation to another node. After a timeout the outcome is unknown, the operation has no end in
the history, and the client continues.

Clients with sessions retry instead. They number their commands with the code of `ReplogClient`, or
continue with the numbers that a node assigned, as `Node.propose` does. Their requests are lost with
a node, or arrive late, twice, at a different node, or long after the response.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, Final, Protocol

from replog.client.sessions import NumberedBatch, Sessions
from replog.errors import CallerError, NotLeader, OutcomeUnknown, ReplogError, SessionExpired, TryElsewhere, TryLater
from replog.replica.sessions.table import SESSION_MS_MAX, Limits
from replog.rpc import client_pb2 as pb
from replog.statemachine import CommandError
from replog.testing.histories.history import NEVER, Operation, Outcome
from replog.testing.properties.ledger import PropertyBroken
from replog.testing.simulator.clock import MILLISECOND, SECOND
from replog.testing.simulator.shared import WatchedMachine, World
from replog.testing.simulator.workload import Step
from replog.types import Index, NodeId, Numbers, Refusal, Time

PATIENCE_US: Final = 6 * SECOND
"""A client tries for so long."""
_ATTEMPT_US_MAX: Final = 900 * MILLISECOND
"""It turns to another node when one does not answer."""


def draw_limits(random: Random) -> Limits:
    """Limits that are reached in a run of some seconds, most of the time."""
    return Limits(
        idle_ms=random.choice((300, 1_500, SESSION_MS_MAX)),
        idle_ms_min=random.choice((50, 500)),
        sessions=random.choice((3, 20, 100_000)),
        results=random.choice((2, 65_536, 65_536)),
        all_results=random.choice((6, 262_144, 262_144)),
        gaps=random.choice((1, 1_024, 1_024)),
        untold_results=random.choice((1, 10, 8_192)),
    )


class Numbered:
    """The numbers of one command, and what its client knows."""

    def __init__(self, sessions: Sessions, given: Numbers | None = None) -> None:
        self._batch = NumberedBatch(sessions, given)
        self._sessions = sessions
        self.maybe_appended = given is not None
        """An attempt has an unknown outcome."""
        self.attempts = 0

    def numbers(self, command: bytes, heard: int) -> Numbers:
        """For the next attempt. `heard`: the cluster's time, as the node names it."""
        self._batch.welcomed(heard)
        propose = pb.Propose(commands=[command])
        self._batch.fill(propose)
        self.attempts += 1
        return Numbers(propose.session, propose.first_number, propose.opens, propose.settled, propose.drawn)

    def may_try_again(self, error: ReplogError) -> bool:
        """Whether another attempt may bring the answer."""
        if isinstance(error, SessionExpired):
            self._sessions.cluster_time = error.time
            return not self.maybe_appended and self._batch.renew()
        if isinstance(error, OutcomeUnknown):
            self.maybe_appended = True
        return True

    def answered(self) -> None:
        self._batch.answered(1)

    def settle(self) -> None:
        """No caller is waiting for the command any more."""
        self._batch.settle()


class Resending:
    """Which clients retry, and how. In some runs none does."""

    def __init__(self, world: World, random: Random, limits: Limits) -> None:
        self._random = random
        self._share = random.choice((0.0, 0.5, 1.0))
        self._duplicates = random.choice((0.0, 0.05, 0.3))
        self._late_us_max = random.choice((5 * MILLISECOND, 500 * MILLISECOND, 4 * SECOND))
        self._sessions_max = random.choice((1, 2, 100))
        """Clients share them, so that commands of a session overtake each other."""
        self._sessions: dict[int, Sessions] = {}
        self.has_room = min(limits.results, limits.all_results, limits.gaps) > 100
        """Whether every result is kept until its client has it."""
        # The client's limits are seconds that fit a session of `SESSION_MS_MAX`.
        self._seconds = lambda: world.clock.now_us / SECOND * SESSION_MS_MAX / limits.idle_ms

    def begin(self, client: int) -> Numbered | None:
        """Numbers for a new command. None: this one is sent once."""
        if self._random.random() >= self._share:
            return None
        return Numbered(self._of(client))

    def _of(self, client: int) -> Sessions:
        name = client % self._sessions_max
        sessions = self._sessions.get(name)
        if sessions is None:
            sessions = self._sessions[name] = Sessions(self._seconds, lambda: self._random.getrandbits(63))
        return sessions

    def take_over(self, client: int, numbers: Numbers) -> Numbered | None:
        """Continue with the numbers that a node assigned before it lost its leadership."""
        if not self._share:
            return None
        return Numbered(self._of(client), numbers)

    def heard(self, cluster_time: Time) -> Time:
        """What the client knows of the cluster's time: it may have connected long ago."""
        return cluster_time if self._random.random() < 0.5 else 0

    def choose(self, nodes: Sequence[NodeId]) -> NodeId:
        return nodes[int(self._random.random() * len(nodes))]

    def delay_us(self) -> int:
        """On the way to the node."""
        return 100 + int(self._random.random() * 800)

    def wait_us(self) -> int:
        """Until the next attempt."""
        return int(self._random.random() * 40 * MILLISECOND)

    def attempt_us(self) -> int:
        """How long to wait for an answer."""
        return int((0.1 + 0.9 * self._random.random()) * _ATTEMPT_US_MAX)

    def duplicate_us(self) -> int | None:
        """When the same request arrives once more; None: it does not."""
        if self._random.random() >= self._duplicates:
            return None
        return int(self._random.random() * self._late_us_max)


_REQUEST_US_MAX = 800
ANSWER_US_MAX = 3 * SECOND


class ClientsNode(Protocol):
    """What a client needs of a node."""

    @property
    def node(self) -> NodeId: ...

    @property
    def up(self) -> bool: ...

    @property
    def machine(self) -> WatchedMachine | None: ...

    @property
    def cluster_time(self) -> Time:
        """What it tells a client that connects."""
        ...

    def propose(self, payload: bytes, waiter: Any) -> None: ...

    def propose_group(self, payloads: list[bytes], waiter: Any, numbers: Numbers | None = None) -> None: ...

    def read(self, waiter: Any) -> None: ...


class ClientsWorld(World, Protocol):
    """What clients need of the world around them."""

    @property
    def nodes(self) -> Mapping[NodeId, ClientsNode]: ...

    def serving_names(self) -> list[NodeId]: ...


class Request:
    """An operation in flight. `index` is where its command was applied, or its read index."""

    __slots__ = ("acknowledged_before", "client", "done", "index", "number", "numbered", "start_us", "step")

    def __init__(self, client: int, number: int, step: Step, start_us: int, acknowledged_before: Index) -> None:
        self.client, self.number, self.step, self.start_us = client, number, step, start_us
        self.acknowledged_before = acknowledged_before
        self.index: Index | None = None
        self.done = False
        self.numbered: Numbered | None = None
        """Set if the command may be sent again."""


class Attempt:
    """One of several times that a command is sent. `serial` counts them from 1; 0: a duplicate."""

    __slots__ = ("request", "serial")

    def __init__(self, request: Request, serial: int) -> None:
        self.request, self.serial = request, serial


class AdminRequest:
    """A membership change, a leadership transfer or a snapshot that was asked for.

    `outcome` is "" until it has ended.
    """

    __slots__ = ("name", "outcome", "value")

    def __init__(self, name: str) -> None:
        self.name = name
        self.outcome = ""
        self.value: Any = None

    def end(self, outcome: str, value: Any = None) -> None:
        if not self.outcome:
            self.outcome, self.value = outcome, value


class SimulatedClients:
    """All clients of a run. `history` is what they recorded, in the order of the answers."""

    def __init__(self, world: ClientsWorld, random: Random, count: int, resending: Resending) -> None:
        self._world, self._random, self._resending = world, random, resending
        self._count = count
        self._number = 0
        self._target: dict[int, NodeId] = {}
        self._open: dict[int, Request] = {}
        self.history: list[Operation] = []
        self.completed = 0
        """Operations that succeeded."""
        self.running = False
        self.operations_max: int | None = None

    def begin(self) -> None:
        self.running = True
        for client in range(self._count):
            self._world.clock.after(int(self._random.random() * 50 * MILLISECOND), self._next, client)

    # --- Asking

    def _next(self, client: int) -> None:
        """Draw and send one operation, if clients are running."""
        if not self.running or (self.operations_max is not None and self._number >= self.operations_max):
            return
        self.ask(client, self._choose(client))

    def _choose(self, client: int) -> NodeId:
        known = self._target.get(client)
        if known is not None:
            return known
        nodes = self._world.serving_names()
        return nodes[int(self._random.random() * len(nodes))]

    def ask(self, client: int, node: NodeId) -> Request:
        """Send a new operation of `client` to `node`."""
        world = self._world
        self._number = number = self._number + 1
        step = world.workload.draw(self._random, number)
        request = Request(client, number, step, world.clock.now_us, world.ledger.acknowledged_index)
        self._open[number] = request
        self._target[client] = node
        if step.payload is not None and client < self._count:
            request.numbered = self._resending.begin(client)
        if request.numbered is not None:
            self._attempt(request)
            world.clock.after(PATIENCE_US, self._give_up, request)
            return request
        world.clock.after(100 + int(self._random.random() * _REQUEST_US_MAX), self._arrive, (request, node))
        world.clock.after(ANSWER_US_MAX, self._give_up, request)
        return request

    def _arrive(self, argument: tuple[Request, NodeId]) -> None:
        request, name = argument
        node = self._world.nodes.get(name)
        if node is None or not node.up:
            self._end(request, "refused", None, elsewhere=True)
        elif request.step.payload is None:
            node.read(request)
        elif self._random.random() < 0.1:
            node.propose_group([request.step.payload], request)
        else:
            node.propose(request.step.payload, request)

    def _give_up(self, request: Request) -> None:
        if not request.done:
            self._world.coverage.add("operations of unknown outcome")
            self._end(request, "unknown", None, elsewhere=True)

    # --- Sending again

    def _attempt(self, request: Request) -> None:
        """Send a numbered command to the node that its client takes for the leader now."""
        numbered, payload = request.numbered, request.step.payload
        if request.done:
            return
        assert numbered is not None
        assert payload is not None
        name = self._target[request.client] = self._choose(request.client)
        resending, clock = self._resending, self._world.clock
        numbers = numbered.numbers(payload, resending.heard(self._world.nodes[name].cluster_time))
        attempt = Attempt(request, numbered.attempts)
        if attempt.serial > 1:
            self._world.coverage.add("commands sent again")
        clock.after(resending.delay_us(), self._attempt_arrives, (attempt, name, numbers))
        clock.after(resending.attempt_us(), self._attempt_is_over, attempt)
        late_us = resending.duplicate_us()
        if late_us is not None:
            elsewhere = resending.choose(self._world.serving_names())
            clock.after(late_us, self._attempt_arrives, (Attempt(request, 0), elsewhere, numbers))

    def _attempt_arrives(self, argument: tuple[Attempt, NodeId, Numbers]) -> None:
        attempt, name, numbers = argument
        node, payload = self._world.nodes.get(name), attempt.request.step.payload
        assert payload is not None
        if node is None or not node.up:
            self._attempt_failed(attempt, NotLeader())
        else:
            node.propose_group([payload], attempt, numbers)

    def _attempt_is_over(self, attempt: Attempt) -> None:
        self._attempt_failed(attempt, OutcomeUnknown("no answer in time"))

    def _attempt_failed(self, attempt: Attempt, error: Exception) -> None:
        """Send the command again, unless that was done already, or its fate is known."""
        request = attempt.request
        numbered = request.numbered
        if request.done or numbered is None or attempt.serial != numbered.attempts:
            return
        assert isinstance(error, ReplogError)
        if isinstance(error, SessionExpired):
            self._world.coverage.add("sessions expired")
        if not numbered.may_try_again(error):
            self._end(request, "unknown", None, elsewhere=False)
            return
        self._target.pop(request.client, None)
        if isinstance(error, NotLeader) and error.leader is not None:
            self._target[request.client] = error.leader
        self._world.clock.after(self._resending.wait_us(), self._attempt, request)

    # --- Getting answers

    def answered(self, waiter: Any, result: bytes | CommandError) -> None:
        """The command is committed and applied. The answer still has to reach the client."""
        request = waiter.request if isinstance(waiter, Attempt) else waiter
        if not isinstance(request, Request):
            return
        if isinstance(result, Refusal):
            if not isinstance(waiter, Attempt):
                raise PropertyBroken("S13", f"operation {request.number} was sent once, and refused: {result.message}")
            if isinstance(result.error, SessionExpired):
                self._attempt_failed(waiter, result.error)
            elif not request.done and waiter.serial:
                self._world.coverage.add("results not kept")
                if self._resending.has_room:
                    self._world.properties.all.on_reply(request.number, result)
                self._end(request, "unknown", None, elsewhere=False)
            return
        self._world.properties.all.on_reply(request.number, result)
        if not request.done:
            index = self._world.ledger.operation_index.get(request.number)
            self._answer(request, self._world.workload.result(request.step, result), index)

    def answered_group(self, waiter: Any, results: Sequence[bytes | CommandError]) -> None:
        self.answered(waiter, results[0])

    def released(self, node: ClientsNode, waiter: Any, value: Any, refusal: Exception | None = None) -> None:
        """A read has its index `value`, or an admin request its result.

        `refusal`: why the node's gate does not let the read see the state now.
        """
        if isinstance(waiter, AdminRequest):
            waiter.end("ok", value)
        elif isinstance(waiter, Request) and not waiter.done:
            self._world.properties.all.on_read(node.node, value, waiter.acknowledged_before)
            if refusal is not None:
                self.failed(waiter, refusal)
                return
            assert node.machine is not None
            answer = node.machine.query(waiter.step.query)
            self._answer(waiter, self._world.workload.result(waiter.step, answer), value)

    def _answer(self, request: Request, result: Any, index: Index | None) -> None:
        world = self._world
        request.index = index
        if index is not None and index > world.ledger.acknowledged_index and request.step.payload is not None:
            world.ledger.acknowledged_index = index
        delay_us = 50 + int(self._random.random() * _REQUEST_US_MAX)
        world.clock.after(delay_us, self._answer_arrives, (request, result))

    def _answer_arrives(self, argument: tuple[Request, Any]) -> None:
        request, result = argument
        if not request.done:
            if request.numbered is not None:
                request.numbered.answered()
            self.completed += 1
            self._end(request, "ok", result, elsewhere=False)

    def failed(self, waiter: Any, error: Exception, numbers: Numbers | None = None) -> None:
        """`numbers`: those that the node gave to the command before it lost its leadership."""
        if isinstance(waiter, AdminRequest):
            waiter.end("refused" if isinstance(error, (TryElsewhere, TryLater, CallerError)) else "unknown", error)
        elif isinstance(waiter, Attempt):
            self._attempt_failed(waiter, error)
        elif isinstance(waiter, Request) and not waiter.done:
            if numbers is not None:
                waiter.numbered = self._resending.take_over(waiter.client, numbers)
            if waiter.numbered is not None:
                self._attempt(waiter)
            elif isinstance(error, NotLeader) and error.leader is not None:
                self._target[waiter.client] = error.leader
                self._end(waiter, "refused", None, elsewhere=False)
            elif isinstance(error, (TryElsewhere, TryLater)) or waiter.step.payload is None:
                self._end(waiter, "refused", None, elsewhere=True)
            else:
                self._world.coverage.add("operations of unknown outcome")
                self._end(waiter, "unknown", None, elsewhere=True)

    def _end(self, request: Request, outcome: Outcome, result: Any, *, elsewhere: bool) -> None:
        request.done = True
        if request.numbered is not None:
            request.numbered.settle()
        self._open.pop(request.number, None)
        clock, weather = self._world.clock, self._world.weather
        if outcome != "refused":
            self.history.append(self._operation(request, outcome, result))
        if elsewhere:
            self._target.pop(request.client, None)
        if request.client < self._count and self.running:
            mean_us = self._count * SECOND / weather.operations_per_second
            wait_us = (
                int(self._random.random() * 2 * mean_us)
                if outcome != "refused"
                else int((0.2 + self._random.random()) * 20 * MILLISECOND)
            )
            clock.after(wait_us, self._next, request.client)

    def _operation(self, request: Request, outcome: Outcome, result: Any) -> Operation:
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
