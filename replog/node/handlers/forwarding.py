"""Passes an admin call on to the leader, for an operator who can reach only this node.

The listener has checked the caller's role, and this node audits the call under the caller's name.
The leader sees this node's certificate, and is told that name for its own record.
A forwarded call is never forwarded again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from google.protobuf.message import Message

from replog.client.admin import AdminClient, Unreachable
from replog.config import NodeConfig
from replog.errors import NotLeader, PeerRefused, ReplogError
from replog.net import streams
from replog.rpc import admin_pb2 as pb
from replog.security.audit import CALLER_HEADER, on_behalf_of

_SECONDS_MAX: Final = 24 * 3600.0
"""The timeout of a call whose caller has set none."""
_CONNECT_SECONDS_MAX: Final = 10.0
"""A leader that is silent for longer may be frozen, and have a successor."""
_REDIRECTS_MAX: Final = 4
_NOT_SERVED: Final = (streams.UNIMPLEMENTED, streams.PERMISSION_DENIED, streams.UNAUTHENTICATED)
"""The leader does not serve this call at its peer address, or has removed this node."""


class MemberClient(AdminClient):
    """Passes a call on to another member, in the name of its caller."""

    async def call(self, method: str, request: Message) -> pb.AdminReply:
        reply = pb.AdminReply()
        self._channel.limit_connecting(_CONNECT_SECONDS_MAX)
        self._replog_metadata = ((CALLER_HEADER, claim),) if (claim := on_behalf_of.get()) else ()
        await self._ask(method, request, reply, harmless=False)
        return reply

    def _error(self, method: str, error: streams.Refused, *, harmless: bool) -> ReplogError:
        return super()._error(method, error, harmless=harmless) if error.status not in _NOT_SERVED else Unreachable("")


async def at_leader(
    config: NodeConfig,
    here: Callable[[float | None], Awaitable[pb.AdminReply]],
    method: str,
    request: Message,
    timeout: float | None,
) -> pb.AdminReply:
    """Run `here` with the remaining time, or send `request` to the leader if this node is none.

    A leader that is moved or removed transfers leadership first, so redirects are followed. Raises
    the leader's error, or `NotLeader` if the call has reached no leader and has changed nothing.
    """
    clock = asyncio.get_running_loop().time
    ends = clock() + (timeout if timeout is not None else _SECONDS_MAX)
    redirect: NotLeader | None = None
    for _ in range(_REDIRECTS_MAX):
        seconds = max(0.001, ends - clock())
        try:
            if redirect is None or redirect.leader == config.node_id:
                return await here(seconds if timeout is not None else None)
            if redirect.address is None:
                break
            async with MemberClient(redirect.address, tls=config.certificate_files or "", timeout=seconds) as leader:
                return await leader.call(method, request)
        except NotLeader as elsewhere:
            redirect = elsewhere
        except (Unreachable, PeerRefused):
            if redirect is None:
                raise
            break
    assert redirect is not None
    raise redirect
