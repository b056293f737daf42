"""Clients that send operations to the presumed leader, and record the responses.

A refusal (`NotLeader`, `Busy`, `Unavailable`) means that nothing was applied, and the client sends
a new operation to another node. After a timeout the outcome is unknown, the operation has no end in
the history, and the client continues.

Clients with sessions retry instead. They number their commands with the code of `ReplogClient`, or
continue with the numbers that a node assigned, as `Node.propose` does. Their requests are lost with
a node, or arrive late, twice, at a different node, or long after the response.

One further caller pipelines its commands in a session of its own, and gives some of them up. It
sends each without waiting for the earlier ones, so only the leader's check keeps their order.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import Any, Final

from replog.client.sessions import NumberedBatch, SessionSource
from replog.cluster_version import VERSION_16
from replog.errors import CommandFailed, NotLeader, OutcomeUnknown, ReplogError, SessionExpired, TryElsewhere, TryLater
from replog.replica.pending import Interrupted
from replog.replica.sessions.table import SESSION_MS_MAX, Limits
from replog.rpc import client_pb2 as pb
from replog.statemachine import CommandError
from replog.testing.histories.history import Operation, Outcome
from replog.testing.properties.ledger import PropertyBroken
from replog.testing.simulator.clock import MILLISECOND, SECOND
from replog.testing.simulator.node import SimulatedNode, World
from replog.testing.simulator.workload import Step
from replog.types import Index, NodeId, Numbers, Refusal

_TIMEOUT_SECONDS: Final = 3.0
_RETRY_US_MAX: Final = 6 * SECOND
"""How long a client with a session retries."""
_ATTEMPT_SECONDS: Final = (0.09, 0.9)
"""How long it waits before it tries another node."""
_PIPELINING_CLIENT: Final = -1
_PIPELINED_MAX: Final = 4
_GIVEN_UP_SHARE: Final = 0.05

_Failure = BaseException | Numbers | Refusal
"""Why an attempt has no result. `Numbers`: those that a node assigned before it was deposed."""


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


@dataclass(frozen=True, slots=True)
class _Request:
    """An operation in flight."""

    client: int
    number: int
    step: Step
    acknowledged_before: Index
    response: asyncio.Future[tuple[bytes | CommandError, Index | None]]
    """The first result of any attempt, with the index at which it was applied or read."""


class SimulatedClients:
    """All clients of a run."""

    def __init__(self, world: World, random: Random, retry_random: Random, limits: Limits) -> None:
        self._world, self._random, self._retry_random, self._limits = world, random, retry_random, limits
        self._generate = world.workload.generate
        self._number = 0
        self._target: dict[int, NodeId] = {}
        self.history: dict[int, Operation] = {}
        """By number, without refused operations. Those in flight have an unknown outcome."""
        self.running = True
        self._retry_share = retry_random.choice((0.0, 0.5, 1.0))
        self._duplicate_share = retry_random.choice((0.0, 0.05, 0.3))
        self._duplicate_us_max = retry_random.choice((5 * MILLISECOND, 500 * MILLISECOND, 4 * SECOND))
        new_id = partial(retry_random.getrandbits, 63)
        self._sessions = [SessionSource(self._session_seconds, new_id) for _ in range(retry_random.choice((1, 2, 100)))]
        """Clients share sessions, so that the commands of one overtake each other."""
        self._ordered_sessions = SessionSource(self._session_seconds, new_id)
        self._pipelined: list[NumberedBatch] = []
        """The commands that the pipelining caller still awaits, oldest first."""

    def _session_seconds(self) -> float:
        """Scaled, because the client's limits assume sessions of `SESSION_MS_MAX`."""
        return self._world.clock.now_us / SECOND * SESSION_MS_MAX / self._limits.idle_ms

    def begin(self, operations_max: int | None = None) -> None:
        for client in range(self._world.faults.clients):
            self._world.clock.spawn(self._run(client, operations_max))
        if self._world.faults.clients:
            self._world.clock.spawn(self._run_pipelined(operations_max))

    async def _run_pipelined(self, operations_max: int | None) -> None:
        world, random = self._world, self._retry_random
        while self.running and (operations_max is None or self._number < operations_max):
            node = self._presumed_leader(_PIPELINING_CLIENT)
            if node.record.machine_version >= VERSION_16 and len(self._pipelined) < _PIPELINED_MAX:
                world.clock.spawn(self._perform_pipelined(node, operations_max))
            is_burst = random.random() < 0.6
            await asyncio.sleep(0.0001 if is_burst else random.uniform(0, 80 / world.faults.operations_per_second))

    async def _perform_pipelined(self, node: SimulatedNode, operations_max: int | None) -> None:
        if self.running and (operations_max is None or self._number < operations_max):
            await self.perform(_PIPELINING_CLIENT, node, retries=True)

    async def _run(self, client: int, operations_max: int | None) -> None:
        faults, uniform = self._world.faults, self._random.uniform
        await asyncio.sleep(uniform(0, 0.05))
        while self.running and (operations_max is None or self._number < operations_max):
            retries = self._retry_random.random() < self._retry_share
            _, outcome = await self.perform(client, self._presumed_leader(client), retries=retries)
            mean_seconds = faults.clients / faults.operations_per_second
            await asyncio.sleep(uniform(0.004, 0.024) if outcome == "refused" else uniform(0, 2 * mean_seconds))

    def _presumed_leader(self, client: int) -> SimulatedNode:
        return self._world.nodes[self._target[client]] if client in self._target else self._any_node()

    def _any_node(self) -> SimulatedNode:
        return self._random.choice([node for node in self._world.nodes.values() if not node.retired])

    async def perform(self, client: int, node: SimulatedNode, *, retries: bool = False) -> tuple[Step, Outcome]:
        """Generate an operation, send it to `node`, and record it."""
        world, clock = self._world, self._world.clock
        self._number = number = self._number + 1
        step = self._generate(self._random, number)
        request = _Request(client, number, step, world.ledger.acknowledged_index, clock.loop.create_future())
        called = self.history[number] = Operation(
            client=str(client) if client != _PIPELINING_CLIENT else f"pipelined {number}",
            key=step.key,
            kind=step.kind,
            args=step.args,
            start=clock.now_us,
            outcome="unknown",
        )
        if retries and step.payload is not None:
            await self._retry(request, node, None)
        elif isinstance(failure := await self._attempt(request, node, None, _TIMEOUT_SECONDS), Numbers):
            await self._retry(request, node, failure)
        elif failure is not None and (step.payload is None or isinstance(failure, (TryElsewhere, TryLater))):
            del self.history[number]
            return step, "refused"
        if not request.response.done():
            world.coverage.add("operations of unknown outcome")
            return step, "unknown"
        response, index = request.response.result()
        result = world.workload.result(step, response)
        await asyncio.sleep(self._latency_us() / SECOND)
        self.history[number] = replace(called, outcome="ok", result=result, end=clock.now_us, index=index)
        world.coverage.add("operations answered")
        return step, "ok"

    async def _retry(self, request: _Request, node: SimulatedNode, given: Numbers | None) -> None:
        """Send a numbered command until it has a result, or cannot get one any more."""
        world, clock, random, limits = self._world, self._world.clock, self._retry_random, self._limits
        sessions = self._sessions[request.client % len(self._sessions)]
        until_us = clock.now_us + _RETRY_US_MAX
        if is_pipelined := request.client == _PIPELINING_CLIENT:
            sessions = self._ordered_sessions
        batch, maybe_appended = NumberedBatch(sessions, given), given is not None
        if is_pipelined:
            self._pipelined.append(batch)
        while not request.response.done() and clock.now_us < until_us:
            batch.welcomed(node.cluster_time if random.random() < 0.5 else 0)  # it may have connected long ago
            batch.fill(propose := pb.Propose(commands=[b""]))
            numbers = Numbers(propose.session, propose.first_number, propose.opens, propose.settled, propose.drawn)
            if is_pipelined:
                numbers = self._in_order(request, batch, numbers)
                if random.random() < _GIVEN_UP_SHARE:  # while its request is still on the way
                    self._send(request, node, numbers, random.randrange(200 * MILLISECOND))
                    batch.abandon()
                    break
            if random.random() < self._duplicate_share:
                self._send(request, self._any_node(), numbers, random.randrange(self._duplicate_us_max))
            match await self._attempt(request, node, numbers, random.uniform(*_ATTEMPT_SECONDS)):
                case None:
                    break
                case Refusal(error=SessionExpired() as expired):
                    world.coverage.add("sessions expired")
                    sessions.cluster_time = expired.time
                    if is_pipelined:  # in a new session, it could follow later commands
                        batch.renew()
                        break
                    if maybe_appended or not batch.renew():
                        break
                case Refusal() as refusal:
                    world.coverage.add("results not kept")
                    if min(limits.results, limits.all_results, limits.gaps) > 100:  # enough to keep every result
                        world.properties.on_reply(request.number, refusal)
                    break
                case error:
                    assert isinstance(error, ReplogError)
                    maybe_appended |= isinstance(error, OutcomeUnknown)
            await asyncio.sleep(random.uniform(0, 0.04))
            world.coverage.add("commands sent again")
            node = self._presumed_leader(request.client)
        if request.response.done():
            batch.answered(1)
        batch.settle()
        if is_pipelined:
            self._pipelined.remove(batch)

    def _in_order(self, request: _Request, batch: NumberedBatch, numbers: Numbers) -> Numbers:
        """Name the command that the pipelining caller still awaits before this one."""
        self._world.ledger.ordered_sessions[request.number] = numbers.session
        position = self._pipelined.index(batch)
        after = batch.number_to_follow(self._pipelined[position - 1]) if position else 0
        return numbers._replace(is_ordered=True, after=after)

    async def _attempt(
        self, request: _Request, node: SimulatedNode, numbers: Numbers | None, seconds: float
    ) -> _Failure | None:
        """Send `request` once. Returns None as soon as this attempt or another has a result."""
        failed = self._send(request, node, numbers, self._latency_us())
        replies: list[asyncio.Future[Any]] = [request.response, failed]
        await asyncio.wait(replies, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        if request.response.done():
            self._target[request.client] = node.node
            return None
        failure = failed.result() if failed.done() else OutcomeUnknown("timed out")
        self._target.pop(request.client, None)
        if isinstance(failure, NotLeader) and failure.leader is not None:
            self._target[request.client] = failure.leader
        return failure

    def _latency_us(self) -> int:
        return self._random.randrange(100, 900)

    def _send(
        self, request: _Request, node: SimulatedNode, numbers: Numbers | None, delay_us: int
    ) -> asyncio.Future[_Failure]:
        """Deliver `request`, and check the node's reply even if the client no longer waits."""
        world, ledger, payload = self._world, self._world.ledger, request.step.payload
        failed: asyncio.Future[_Failure] = world.clock.loop.create_future()

        def arrive() -> None:
            if not node.up:
                failed.set_result(NotLeader())
            elif payload is None:
                node.read(read_done)
            elif numbers is not None or self._random.random() < 0.1:
                node.propose_group([payload], command_done, numbers)
            else:
                node.propose(payload, command_done)

        def read_done(future: asyncio.Future[Index]) -> None:
            if (error := future.exception()) is None:
                world.properties.on_read(node.node, future.result(), request.acknowledged_before)
                error = node.read_refusal()
            if error is not None:
                failed.set_result(error)
            else:
                assert node.machine is not None
                request.response.set_result((node.machine.query(request.step.query), future.result()))

        def command_done(future: asyncio.Future[Any]) -> None:
            match _outcome(future):
                case Refusal(message=message) if numbers is None:
                    raise PropertyBroken("S13", f"operation {request.number} was sent once, and refused: {message}")
                case Interrupted() as error if numbers is None and self._retry_share:
                    failed.set_result(error.numbers_of(future))
                case Refusal() | BaseException() as failure:
                    failed.set_result(failure)
                case result:
                    world.properties.on_reply(request.number, result)
                    index = ledger.operation_index.get(request.number)
                    ledger.acknowledged_index = max(ledger.acknowledged_index, index or 0)
                    if not request.response.done():
                        request.response.set_result((result, index))

        world.clock.after(delay_us, arrive)
        return failed


def _outcome(future: asyncio.Future[Any]) -> bytes | CommandError | BaseException:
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
