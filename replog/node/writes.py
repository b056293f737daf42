"""`Writes`: proposes a group's commands, forwards them to the leader, and retries them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from replog.client.forwarder import Forwarder
from replog.errors import Busy, NodeStopped, NotLeader, OutcomeUnknown, ReplogError, SessionExpired
from replog.node.group_context import GroupContext
from replog.node.own_commands import OwnCommands
from replog.node.peer_view import PeerView
from replog.raft.events import LeaderChanged, MembershipChanged
from replog.replica.effects import Observe, Result, Waiter
from replog.replica.pending import Interrupted
from replog.replica.sessions.table import SESSION_MS_MAX
from replog.types import Numbers, Refusal


class Writes:
    """The write path of one group. Use it only on the node's event loop."""

    def __init__(self, group: GroupContext, peers: PeerView) -> None:
        self._group = group
        self._peers = peers
        self._client: Forwarder | None = None
        self.may_forward = True
        self.own = OwnCommands(group, self, lambda: peers.context)
        """The way in for the commands of this node's own callers."""

    def propose_local(self, commands: Sequence[bytes], numbers: Numbers | None = None) -> asyncio.Future[list[Result]]:
        """Propose a batch, without forwarding and without waiting for inbox capacity.

        `numbers` defaults to this node's next ones. The future raises `NotLeader` on a follower,
        and `Busy` if the inbox is full.
        """
        future: asyncio.Future[list[Result]] = asyncio.get_running_loop().create_future()
        self.propose_for(future, list(commands), numbers)  # the caller may modify its list
        return future

    def propose_for(self, waiter: Waiter, commands: Sequence[bytes], numbers: Numbers | None) -> None:
        """Like `propose_local`, with a waiter instead of a future. `commands` must not change.

        `waiter` is called during the owner's turn, so it must not raise.
        """
        try:
            owner = self._group.running()
            if commands:
                owner.replica.check_size(max(commands, key=len))
            if not owner.replica.core.is_leader or owner.disk.stalls:
                raise owner.disk.not_leader()
            owner.inbox.check_capacity()
        except ReplogError as error:
            waiter.set_exception(error)
            return
        if commands:
            owner.inbox.add_group(commands, waiter, numbers)
        else:
            waiter.set_result([])

    async def propose_numbered(
        self,
        commands: Sequence[bytes],
        numbers: Numbers,
        interrupted: Interrupted | None = None,
        is_withdrawn: Callable[[], bool] | None = None,
    ) -> list[Result]:
        """Propose, here or through the leader, until the outcome is known.

        Commands without a session are numbered too, since they may need a retry. Once an attempt
        was `interrupted`, no error claims that nothing was appended, so `Busy` is waited out.
        Also raises `OutcomeUnknown` once so much time has passed that the session may have expired,
        and `interrupted` if `is_withdrawn` holds when a further attempt is due.
        """
        ends = self._group.clock() + SESSION_MS_MAX / 2000
        try:
            while True:
                if interrupted is not None and is_withdrawn is not None and is_withdrawn():
                    raise interrupted
                future = self.propose_local(commands, numbers if numbers.session else None)
                try:
                    return await future
                except Interrupted as error:
                    if self._group.clock() > ends:
                        raise
                    interrupted, numbers = error, numbers if numbers.session else error.numbers_of(future)
                except Busy:
                    if interrupted is None or self._group.clock() > ends:
                        raise
                    await asyncio.sleep(self._group.cluster.tick_ms / 1000)
                except NotLeader:
                    forwarder = await self.forwarder()
                    if forwarder is not None:
                        if not numbers.session:
                            return await forwarder.propose_many(commands)
                        return await forwarder.propose_again(commands, numbers, is_withdrawn)
        except ReplogError as error:
            if interrupted is None or isinstance(error, (OutcomeUnknown, SessionExpired)):
                raise
            raise interrupted from error

    async def hand_on(self, commands: Sequence[bytes], numbers: Numbers) -> list[Result]:
        """Make one attempt for a client that cannot reach the leader. Its caller may give up."""
        if not numbers.session:  # only this node could repeat them safely
            return await self.propose_numbered(commands, numbers)
        while True:
            try:
                return await self.propose_local(commands, numbers)
            except NotLeader:
                if (forwarder := await self.forwarder()) is not None:
                    return await forwarder._replog_hand_on(commands, numbers)

    async def propose_again(self, commands: Sequence[bytes], interrupted: Interrupted, waiter: Waiter) -> list[Result]:
        """Retry a `propose_local` or `propose_for` whose `waiter` got `interrupted`."""
        results = await self.propose_numbered(commands, interrupted.numbers_of(waiter), interrupted)
        for result in results:
            if isinstance(result, Refusal):  # the result of `apply` is lost, or there will be none
                raise result.error
        return results

    @property
    def client(self) -> Forwarder | None:
        """The client that `forwarder` has created, if any."""
        return self._client

    async def forwarder(self) -> Forwarder | None:
        """A client for forwarding to the leader. Raises `Unavailable` or `NodeStopped`.

        Returns None if it knows no other member, so that the caller tries this node again.
        """
        if not self.may_forward:
            await asyncio.sleep(0)  # a caller that retries at once must not keep the others from finishing
            raise NodeStopped(f"{self._group.config.node_id} is stopping, and nothing was appended; use another node")
        if self._client is None:
            # The only voter is about to lead, and its learners may be down.
            is_sole_voter = self._group.running().replica.core.membership.all_voters == {self._group.config.node_id}
            addresses = self._peers.peer_addresses()
            if is_sole_voter or not addresses:
                await self._group.until_leader_known()
                if not self._group.writable().replica.core.is_leader:  # its leader's membership has yet to arrive
                    await asyncio.sleep(self._group.cluster.tick_ms / 1000)
                return None
            self._client = self._peers.new_client(addresses, follow_leader=True)
            self._client.follow_own_node()
        return self._client

    def redirect_forwarder(self, observed: Observe) -> None:
        """Tell the forwarder of a new leader or membership, since its own peer may be silent."""
        has_changed = any(isinstance(event, MembershipChanged | LeaderChanged) for event in observed.events)
        if has_changed and self._client is not None:
            asyncio.get_running_loop().call_soon(self._client.follow_own_node)

    def reaches_leader(self) -> bool:
        """Whether a proposal here can expect an outcome, however slow the leader or its link is."""
        view, client = self._peers.cluster_view(), self._client
        if view.leader == self._group.config.node_id or any(each.node == view.leader for each in view.busy):
            return True
        return client is not None and client.is_connected_to_leader(view.leader)

    def stop_forwarding(self) -> None:
        """Refuse to forward further writes. Those in flight continue."""
        self.may_forward = False

    def is_forwarding(self) -> bool:
        """Whether a forwarded write waits for its outcome."""
        return self._client is not None and self._client.has_calls

    async def close_forwarder(self) -> None:
        self.stop_forwarding()
        if self._client is not None:
            await self._client.close()
