"""`OwnCommands`: keeps the commands of a node's own callers in the order in which they started.

A command has one of two routes, and each keeps order by itself: the inbox while this node leads,
and otherwise a client that forwards to the leader. The routes use different sessions, so commands
take a new route only when all earlier ones have an outcome. Until then they wait here.

A leader's callers bypass this module while nothing waits (`Inbox.command_bytes_max`).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context, copy_context
from functools import partial
from itertools import chain
from typing import Any, Final, Protocol

from replog.client.forwarder import Forwarder
from replog.client.futures import set_error, set_result
from replog.client.requests import BATCH_BYTES_MAX, BATCH_ITEMS_MAX
from replog.errors import NotLeader, ReplogError
from replog.net.scheduling import Tasks
from replog.node.driver.inbox import Inbox, OwnGroup
from replog.node.driver.owner import Owner
from replog.node.driver.waiters import error_of
from replog.node.group_context import GroupContext
from replog.replica.effects import Result, Waiter
from replog.replica.pending import Interrupted
from replog.security.audit import on_behalf_of
from replog.service.leases.renewals import is_renewing
from replog.types import NO_NUMBERS, CommandError, Numbers, Refusal

_POLL_SECONDS: Final = 0.002
"""A leader that steps down returns its commands in the same turn, but after a write to its disk."""
_WAITING_KEPT: Final = 8


class Forwarding(Protocol):
    """What `OwnCommands` needs of `replog.node.writes.Writes`, which documents it."""

    @property
    def client(self) -> Forwarder | None: ...

    @property
    def may_forward(self) -> bool: ...

    def forwarder(self) -> Awaitable[Forwarder | None]: ...

    def propose_numbered(
        self,
        commands: Sequence[bytes],
        numbers: Numbers,
        interrupted: Interrupted | None,
        is_withdrawn: Callable[[], bool],
    ) -> Awaitable[list[Result]]: ...


class _Request(OwnGroup):
    """The commands of one call. In the inbox, it stands in for the caller's future."""

    __slots__ = ("_on_refusal", "commands", "context", "future", "interrupted", "is_single", "numbers")

    def __init__(
        self,
        commands: Sequence[bytes],
        future: asyncio.Future[Any],
        on_refusal: Callable[[_Request, Exception], None],
        *,
        is_single: bool,
    ) -> None:
        self.commands, self.future, self._on_refusal, self.is_single = commands, future, on_refusal, is_single
        self.context = copy_context()
        """The caller's context, with its trace and its identity for the audit log."""
        self.numbers = NO_NUMBERS
        self.interrupted: Interrupted | None = None
        """Set, with `numbers`, if the commands are in a log whose leader has stepped down."""

    def done(self) -> bool:
        return self.future.done()

    def enter(self, inbox: Inbox) -> None:
        """The state machine must get plain bytes here too, and no subclass of them."""
        inbox.add_own_group([bytes(self.commands[0])] if self.is_single else self.commands, self)

    def set_result(self, results: list[Result]) -> None:
        if self.interrupted is not None and (lost := next((each for each in results if type(each) is Refusal), None)):
            set_error(self.future, lost.error)  # the result of `apply` is lost, or there will be none
        elif not self.is_single:
            set_result(self.future, results)
        elif isinstance(results[0], CommandError):
            set_error(self.future, error_of(results[0]))
        else:
            set_result(self.future, results[0])

    def set_exception(self, error: BaseException) -> None:
        if isinstance(error, NotLeader | Interrupted):
            self._on_refusal(self, error)
        else:
            set_error(self.future, error)

    def take_outcome(self, forwarded: asyncio.Future[Any]) -> None:
        if forwarded.cancelled():
            self.future.cancel()
        elif (error := forwarded.exception()) is not None:
            set_error(self.future, error)
        else:
            set_result(self.future, forwarded.result())


class OwnCommands:
    """Use it only on the node's event loop.

    Invariant: the requests in `_interrupted`, `_refused` and `_waiting` are in the order of their
    start. While there is one, `_passing_on` runs, and the inbox takes no command past this class.
    """

    def __init__(self, group: GroupContext, forwarding: Forwarding, context: Callable[[], Context]) -> None:
        """`context` returns the node's own context, in which the waiting commands are passed on."""
        self._group, self._forwarding, self._context = group, forwarding, context
        self._interrupted: deque[_Request] = deque()
        """These are in the log of an ended term, and are proposed again by their numbers."""
        self._refused: deque[_Request] = deque()
        """The replica has refused these, because it does not lead or is handing over."""
        self._waiting: deque[_Request] = deque()
        self._waiting_max = _WAITING_KEPT
        self._passing_on: asyncio.Task[None] | None = None
        self._is_forwarding = False
        """The latest commands went to the forwarding client, and not to the inbox."""
        self._tasks = Tasks()

    # -- for callers ------------------------------------------------------------------------------

    def submit(self, command: bytes) -> asyncio.Future[bytes]:
        """Start one command. Raises `NodeStopped` or `ProposalTooLarge`."""
        owner = self._group.running()
        owner.replica.check_size(command)
        if self._may_forward_now(owner) and not on_behalf_of.get():
            assert self._forwarding.client is not None
            return self._forwarding.client.submit(command)  # in a batch with those of other callers
        if is_renewing.get() and _leads(owner):
            return owner.inbox.add(bytes(command))
        return self._start(owner, [command], is_single=True)

    def submit_many(self, commands: list[bytes]) -> asyncio.Future[list[Result]]:
        """As `submit`, for commands that stay together. The list must not change or be empty."""
        owner = self._group.running()
        owner.replica.check_size(max(commands, key=len))
        return self._start(owner, commands, is_single=False)

    def _start(self, owner: Owner, commands: list[bytes], *, is_single: bool) -> asyncio.Future[Any]:
        request = _Request(commands, asyncio.get_running_loop().create_future(), self._take_back, is_single=is_single)
        client, is_renewal = self._forwarding.client, is_renewing.get()
        if is_renewal and _leads(owner):
            request.enter(owner.inbox)
        elif client is not None and (self._forwarding.may_forward if is_renewal else self._may_forward_now(owner)):
            _forward(request, client)
        elif self._passing_on is None and not self._is_forwarding and _leads(owner) and not owner.inbox.is_full:
            request.enter(owner.inbox)
        else:
            self._waiting.append(request)
            self._drop_abandoned()
            self._begin_passing_on()
        return request.future

    def _drop_abandoned(self) -> None:
        """Keep the memory in an outage proportional to the callers that still wait."""
        if len(self._waiting) >= self._waiting_max:
            self._waiting = deque(each for each in self._waiting if not each.done())
            self._waiting_max = 2 * len(self._waiting) + _WAITING_KEPT

    def _may_forward_now(self, owner: Owner) -> bool:
        return self._is_forwarding and self._passing_on is None and self._forwarding.may_forward and not _leads(owner)

    # -- for the owner ----------------------------------------------------------------------------

    def take_back(self, waiters: Sequence[Waiter], commands: Sequence[bytes], error: Exception) -> None:
        """Hide a leader change from the callers of single commands, who hold plain futures."""
        for waiter, command in zip(waiters, commands, strict=True):
            self._take_back(self._single(command, waiter), error, waiter)

    def _single(self, command: bytes, future: asyncio.Future[bytes]) -> _Request:
        return _Request([command], future, self._take_back, is_single=True)

    def _take_back(self, request: _Request, error: Exception, waiter: Waiter = None) -> None:
        if isinstance(error, Interrupted):
            request.interrupted, request.numbers = error, error.numbers_of(waiter or request)
            self._interrupted.append(request)
        else:
            self._refused.append(request)
        if self._passing_on is None:
            self._begin_passing_on()
        if len(self._interrupted) + len(self._refused) == 1:
            # If this node led again by the next turn, the commands in its inbox would overtake.
            singles, groups = self._group.started().inbox.take_own()
            self._waiting.extendleft(reversed([*(self._single(*each) for each in singles), *groups]))

    async def until_ended(self) -> None:
        """Wait for the queued commands, which fail once the owner and the forwarder are gone."""
        while self._tasks:
            await asyncio.wait(self._tasks)

    # -- passing commands on ----------------------------------------------------------------------

    def _begin_passing_on(self) -> None:
        if self._passing_on is None:
            self._group.started().inbox.close_fast_path()
            self._passing_on = self._context().copy().run(self._tasks.start, self._pass_on(), "replog-own-commands")

    async def _pass_on(self) -> None:
        try:
            while self._interrupted or self._refused or self._waiting:
                count = len(self._waiting)
                try:
                    await self._step()
                except ReplogError as error:
                    self._fail(error, count)
        except BaseException:
            self._fail(None, len(self._waiting))
            raise
        finally:
            self._passing_on = None
            inbox = self._group.started().inbox
            if self._is_forwarding:
                inbox.close_fast_path()
            else:
                inbox.reopen_fast_path()

    def _fail(self, error: ReplogError | None, count: int) -> None:
        """Fail the returned requests and `count` waiting ones. None cancels them."""
        waiting = [self._waiting.popleft() for _ in range(min(count, len(self._waiting)))]
        for request in chain(self._interrupted, self._refused, waiting):
            if error is None:
                request.future.cancel()
            else:
                set_error(request.future, request.interrupted or error)
        self._interrupted.clear()
        self._refused.clear()

    async def _step(self) -> None:
        """Pass on the oldest requests, or wait for what prevents that."""
        owner = self._group.running()
        if _leads(owner) and not (self._interrupted or self._refused):
            await self._pass_to_inbox(owner)
        elif not self._is_forwarding and _has_own_commands(owner):
            await asyncio.sleep(_POLL_SECONDS)
        elif self._interrupted:
            await self._propose_again()
        elif (client := await self._forwarding.forwarder()) is None:
            self._waiting.extendleft(reversed(self._refused))  # this node is the only one that can lead
            self._refused.clear()
        else:
            self._is_forwarding = True
            for queue in (self._refused, self._waiting):
                while queue:
                    _forward(queue.popleft(), client)

    async def _pass_to_inbox(self, owner: Owner) -> None:
        client = self._forwarding.client
        if self._is_forwarding and client is not None and client.has_commands_in_flight:
            await client.until_drained()
            return
        if self._is_forwarding and client is not None and client.has_abandoned_commands:
            # A command that was given up may be on its way to a node that leads again later. Only
            # a later command of its own session makes every leader skip it.
            _forward(self._waiting.popleft(), client)
            return
        self._is_forwarding = False
        while self._waiting and not owner.inbox.is_full:
            if not (request := self._waiting.popleft()).done():
                request.enter(owner.inbox)
        if self._waiting:
            await owner.inbox.until_drained()

    async def _propose_again(self) -> None:
        """Propose the oldest interrupted requests with consecutive numbers, and await them.

        If one of their callers gives up before they are sent, the others return to the queue.
        Afterwards, that does not end this wait, or the command could follow later ones.
        """
        first = self._interrupted[0]
        if first.done():  # the commands are in the log before those of any later term, or never
            self._interrupted.popleft()
            return
        run, commands, size_bytes = list[_Request](), list[bytes](), 0
        bytes_max = min(BATCH_BYTES_MAX, self._group.config.uncommitted_bytes_max)
        while self._interrupted and len(commands) < BATCH_ITEMS_MAX:
            following = self._interrupted[0]
            is_next = following.numbers == first.numbers._replace(first=first.numbers.first + len(commands))
            has_same_caller = following.context.get(on_behalf_of, "") == first.context.get(on_behalf_of, "")
            if following.done() or not is_next or not has_same_caller:
                break
            size_bytes += sum(map(len, following.commands))
            if run and size_bytes > bytes_max:
                break
            run.append(self._interrupted.popleft())
            commands += following.commands
        was_withdrawn = False

        def is_withdrawn() -> bool:
            nonlocal was_withdrawn
            return (was_withdrawn := any(each.done() for each in run))

        proposing = self._forwarding.propose_numbered(commands, first.numbers, first.interrupted, is_withdrawn)
        token = on_behalf_of.set(first.context.get(on_behalf_of, ""))
        try:
            results, start = await proposing, 0
        except ReplogError as error:
            if was_withdrawn:
                self._interrupted.extendleft(reversed(run))
            else:
                for request in run:
                    set_error(request.future, error)
        except BaseException:
            self._interrupted.extendleft(reversed(run))
            raise
        else:
            for request in run:
                request.set_result(results[start : (start := start + len(request.commands))])
        finally:
            on_behalf_of.reset(token)


def _leads(owner: Owner) -> bool:
    return owner.replica.core.is_leader and not owner.disk.stalls


def _has_own_commands(owner: Owner) -> bool:
    """Whether the inbox or the replica still has a command of this node's callers."""
    inputs = owner.inbox.inputs
    waiters = chain((waiter for _, waiter, _ in inputs.groups), owner.replica.proposal_waiters())
    return bool(inputs.payloads) or any(isinstance(each, list | OwnGroup) for each in waiters)


def _forward(request: _Request, client: Forwarder) -> None:
    if request.done():
        return
    forwarded: asyncio.Future[Any]
    if request.is_single and not request.context.get(on_behalf_of, ""):
        forwarded = request.context.run(client.submit, request.commands[0])
        forwarded.add_done_callback(request.take_outcome)
    else:
        forwarded = request.context.run(client._replog_submit_many, list(request.commands), client.timeout)
        forwarded.add_done_callback(partial(_take_results, request))
    request.future.add_done_callback(lambda _: forwarded.cancel())  # the client then stops sending it


def _take_results(request: _Request, forwarded: asyncio.Future[list[Result]]) -> None:
    if forwarded.cancelled() or forwarded.exception() is not None:
        request.take_outcome(forwarded)
    else:
        request.set_result(forwarded.result())
