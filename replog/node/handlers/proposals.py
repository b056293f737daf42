"""Passes a session's commands to the node, and their results back.

A reply is sent as soon as the commands are applied, without waiting for the end of the owner's
turn. The rest of the turn is a significant part of a single command's latency.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Final

from msgspec import Struct

from replog.client.futures import ignore_error
from replog.errors import (
    Busy,
    CommandFailed,
    MalformedMessage,
    NotLeader,
    PermissionDenied,
    ProposalTooLarge,
    ReplogError,
    SessionExpired,
    Unavailable,
)
from replog.net.quotas import Quota
from replog.net.scheduling import Tasks
from replog.net.streams import Stream
from replog.node.group import Group
from replog.node.handlers.replies import ReplyWriter, Results
from replog.node.handlers.roles import Roles
from replog.node.keyed_commands import numbers_of_key
from replog.node.staleness import has_caught_up
from replog.replica.sessions.table import CLIENT_SESSION_MIN, KEYED_NUMBER_MIN
from replog.rpc import client_pb2 as pb
from replog.security.audit import GIVEN_UP
from replog.service.deadlines import too_late
from replog.service.idempotency import Keyed
from replog.text.loggers import named_logger
from replog.types import INDEX_MAX, NO_NUMBERS, CommandError, Numbers, Refusal

logger = named_logger("replog.client_service")

FORWARD_SECONDS_MAX: Final = 5.0
"""At this interval, a forwarded proposal fails if the node does not reach a leader."""
_ERRORS_PER_STEP_MAX: Final = 512
"""If a request's results include errors, this many are encoded per loop iteration."""
_KEEPING_BYTES: Final = 64
"""The memory overhead of a command, even an empty one."""
_ONLY_BYTES: Final = {bytes}


class SessionProposals:
    """The proposals of one session. `tasks` are forwarding to the leader or encoding replies."""

    def __init__(self, group: Group, budget: Quota, roles: Roles, stream: Stream, replies: ReplyWriter) -> None:
        """The bytes of commands are charged to `budget`, under the caller of `stream`."""
        self._group = group
        self._budget = budget
        self._roles = roles
        self._stream = stream
        self._for_admins = None if stream.caller.is_trusted else roles.for_admins
        self._is_early = roles.is_bound(stream.caller)
        """The caller's permissions are in the state, which may not have caught up since startup."""
        self._client = stream.caller.quota_key(stream.peer)
        self._replies = replies
        self._entry_bytes_max = group.cluster.entry_bytes_max
        self.tasks = Tasks()
        self.has_redirected = False
        """A proposal has failed with `NotLeader`, so the client may be looking for the leader."""

    def leader_announced(self) -> None:
        self.has_redirected = False

    def begin(self, request_id: int, propose: pb.Propose) -> None:
        """Pass the commands to the node without waiting. Raises `MalformedMessage`."""
        commands = list(propose.commands)
        commands_bytes = sum(map(len, commands))
        size = commands_bytes + _KEEPING_BYTES * len(commands)
        self._replies.open(size)
        numbers = self._keyed_numbers(propose) if (key := propose.key) else _numbers_of(propose)
        waiter = _Waiter(self, request_id, size, {})
        try:
            if propose.history or self._is_early:
                self._check_state(propose.history)
            if numbers.first + len(commands) > KEYED_NUMBER_MIN and not key:
                self._check_may_use_keys()
            self._budget.check(self._client, size)
            if commands_bytes > self._entry_bytes_max:
                # The numbers of a session must be contiguous.
                commands = self._fitting(commands, waiter, is_atomic=propose.together or bool(numbers.session))
            if self._for_admins is not None and (names := self._for_admins(commands)):
                caller, peer = self._stream.caller, self._stream.peer
                waiter.audit = self._roles.authorize_admin(caller, peer, names, commands, propose.on_behalf_of)
        except (Unavailable, Busy, ProposalTooLarge, PermissionDenied) as error:
            self._replies.fail(request_id, error, size)
            return
        self._budget.add(self._client, size)
        if propose.hand_on:
            self._forward(commands, numbers, waiter)
        else:
            self._group.writes.propose_for(waiter, commands, numbers)

    def _keyed_numbers(self, propose: pb.Propose) -> Numbers:
        if len(propose.commands) != 1 or propose.session:
            raise MalformedMessage("propose.key: a request with a key has one command, and no session")
        numbers = numbers_of_key(Keyed(propose.key, propose.fingerprint), self._stream.caller.identity)
        return numbers._replace(drawn=propose.drawn)

    def _check_state(self, history: str) -> None:
        if history and (own := self._group.peers.history_id()) not in ("", history):
            raise Unavailable(f"this node is of history {own}, and the forwarding node is not; nothing was appended")
        if self._is_early and not has_caught_up(self._group):
            raise Unavailable("this node is catching up, and cannot check permissions yet")
        self._is_early = False

    def _check_may_use_keys(self) -> None:
        """A key's session can be guessed, so only a node, which has checked its owner, names it."""
        caller = self._stream.caller
        if not caller.is_trusted and (caller.identity is None or caller.identity.kind != "node"):
            raise PermissionDenied(f"command numbers from {KEYED_NUMBER_MIN} on are reserved for idempotency keys")

    def _fitting(self, commands: list[bytes], waiter: _Waiter, *, is_atomic: bool) -> list[bytes]:
        """Leave out oversized commands, whose errors go to `waiter`. Raises `ProposalTooLarge`."""
        limit = self._entry_bytes_max
        for position, command in enumerate(commands):
            if len(command) > limit:
                if is_atomic:
                    raise ProposalTooLarge(len(command), limit)
                waiter.oversized[position] = ProposalTooLarge(len(command), limit)
        return [command for command in commands if len(command) <= limit] if waiter.oversized else commands

    def _forward(self, commands: list[bytes], numbers: Numbers, waiter: _Waiter) -> None:
        """Propose on behalf of a client that cannot reach the leader."""
        work = self._while_leader_is_reached(commands, numbers)
        stream, is_audited = self._stream, waiter.audit is not None
        with self._roles.audit.serving(stream.peer, stream.caller) if is_audited else nullcontext():
            self.tasks.start(work, "replog-hand-on").add_done_callback(partial(self._forwarded, waiter))

    async def _while_leader_is_reached(self, commands: list[bytes], numbers: Numbers) -> list[bytes | CommandError]:
        """A fixed timeout would make the client resend a command that is merely slow."""
        proposing = self.tasks.start(self._group.writes.hand_on(commands, numbers))
        proposing.add_done_callback(ignore_error)
        try:
            while not (await asyncio.wait([proposing], timeout=FORWARD_SECONDS_MAX))[0]:
                if self._replies.ended or not self._group.writes.reaches_leader():
                    raise too_late(FORWARD_SECONDS_MAX, reads=False)
            return proposing.result()
        finally:
            proposing.cancel()

    def _forwarded(self, waiter: _Waiter, task: asyncio.Task[list[bytes | CommandError]]) -> None:
        if task.cancelled():
            waiter.set_exception(asyncio.CancelledError("the node cancelled the proposal"))
        elif (error := task.exception()) is not None:
            waiter.set_exception(error)
        else:
            waiter.set_result(task.result())

    def answer(self, waiter: _Waiter, results: Results | BaseException) -> None:
        """Release the quota of finished commands, and reply with their results or their error."""
        request_id, size, oversized = waiter.request_id, waiter.size_bytes, waiter.oversized
        self._budget.add(self._client, -size)
        if waiter.audit is not None:
            waiter.audit(audit_summary(results))
        if isinstance(results, BaseException):
            if not (self._replies.ended and isinstance(results, asyncio.CancelledError)):
                self.has_redirected |= isinstance(results, NotLeader)
                self._replies.fail(request_id, results, size)
            return
        if results and type(results[0]) is Refusal and type(results[0].error) is SessionExpired:
            self._replies.fail(request_id, results[0].error, size)  # applies to all of them
            return
        if oversized:
            merged: list[bytes | CommandError | Exception] = list(results)
            for position in sorted(oversized):
                merged.insert(position, oversized[position])
            results = merged
        if len(results) > _ERRORS_PER_STEP_MAX and set(map(type, results)) != _ONLY_BYTES:
            self.tasks.start(self._answer_in_portions(request_id, results, size))
        else:
            self._replies.reply_results(request_id, results, CommandFailed, size)

    async def _answer_in_portions(self, request_id: int, results: Results, size: int) -> None:
        """Errors are slow to encode, so yield to the loop between portions."""
        for end in range(_ERRORS_PER_STEP_MAX, len(results), _ERRORS_PER_STEP_MAX):
            portion = results[end - _ERRORS_PER_STEP_MAX : end]
            self._replies.reply_results(request_id, portion, CommandFailed, 0, more=True)
            await asyncio.sleep(0)
        rest = (len(results) - 1) // _ERRORS_PER_STEP_MAX * _ERRORS_PER_STEP_MAX
        self._replies.reply_results(request_id, results[rest:], CommandFailed, size)


class _Waiter(Struct, eq=False):
    """Stands in for a future, and replies to its request immediately.

    It is called in the owner's turn, where an exception would make the node fail.
    """

    proposals: SessionProposals
    request_id: int
    size_bytes: int
    oversized: dict[int, ReplogError]
    """The errors of the commands that were left out, by position."""
    audit: Callable[[str], None] | None = None
    is_done: bool = False

    def done(self) -> bool:
        return self.is_done

    def set_result(self, outcome: Results | BaseException) -> None:
        self.is_done = True
        try:
            self.proposals.answer(self, outcome)
        except Exception:
            logger.exception("internal error: request %d gets no reply", self.request_id)

    set_exception = set_result


def audit_summary(outcome: Results | BaseException) -> str:
    if isinstance(outcome, BaseException):
        return GIVEN_UP if isinstance(outcome, asyncio.CancelledError) else f"{type(outcome).__name__}: {outcome}"
    failed = [each.kind for each in outcome if isinstance(each, CommandError)]
    return f"{len(failed)} of {len(outcome)} failed: {failed[0]}" if failed else "done"


def _numbers_of(propose: pb.Propose) -> Numbers:
    """Raises `MalformedMessage`."""
    if not propose.session:
        return NO_NUMBERS
    first, last = propose.first_number, propose.first_number + len(propose.commands) - 1
    if not 1 <= first <= last + 1 <= INDEX_MAX // 2 or propose.settled >= first:
        raise MalformedMessage(
            f"propose.first_number: found {first}, with settled = {propose.settled}; numbers start at 1, and those"
            " that are settled must not be resent"
        )
    if propose.opens and propose.session < CLIENT_SESSION_MIN:
        raise MalformedMessage(
            f"propose.session: found {propose.session}, client sessions start at {CLIENT_SESSION_MIN}"
        )
    if propose.after >= first:
        raise MalformedMessage(f"propose.after: found {propose.after}, which is not below first_number = {first}")
    order = propose.is_ordered, propose.after
    return Numbers(propose.session, first, propose.opens, propose.settled, propose.drawn, *order)
