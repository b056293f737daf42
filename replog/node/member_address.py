"""Warns at startup if a node does not listen where peers and clients will look for it.

This is not an error. A single embedded node works on any port, and a port may be forwarded.
"""

from __future__ import annotations

import asyncio
from ipaddress import IPv4Address, IPv6Address, ip_address

from replog.config import NodeConfig, is_loopback
from replog.net.dial import ConnectFailed, resolve
from replog.text.loggers import named_logger

logger = named_logger("replog")


def check_member_address(config: NodeConfig, member_address: str, bound_address: str) -> asyncio.Task[None] | None:
    """Warn if `member_address` does not lead to `bound_address`, that of the listener for peers.

    If that depends on a host name, a task looks it up, so that a slow resolver does not delay the
    start. The caller cancels the returned task when the node stops.
    """
    # With `advertise_address`, the operator states that this address leads to the listener too.
    own = [each for each in (bound_address, config.advertise_address) if each]
    possible = [each for each in own if not is_unreachable(member_address, each)]
    if not possible:
        _warn(config, member_address, bound_address)
    elif all(_needs_lookup(member_address, each) for each in possible):

        async def look_up() -> None:
            for each in possible:
                if not await _resolves_elsewhere(member_address, each):
                    return
            _warn(config, member_address, bound_address)

        return asyncio.get_running_loop().create_task(look_up(), name="replog-member-address")
    return None


def may_have_moved(member_address: str, bound_address: str) -> bool:
    """Whether to offer `bound_address` to the peers, in case `member_address` is outdated.

    A member's host name usually stands for the bound IP address, and must not be replaced by it
    while a resolver is slow to learn that.
    """
    return is_unreachable(member_address, bound_address) or _ip(bound_address.rpartition(":")[0]) is None


def _warn(config: NodeConfig, member_address: str, bound_address: str) -> None:
    logger.warning(
        "%s: this node is not reachable at its member address %s, because it listens on %s. If it has moved, the"
        " members follow it once the old address is silent. If it has not moved, or they do not follow,"
        ' set %s="%s", or change the member address with `replog member update NODE ADDRESS`. If the member'
        " address is forwarded to this node, set it as advertise_address",
        config.node_id,
        member_address,
        bound_address,
        "peer_bind_address" if config.peer_bind_address else "bind_address",
        member_address,
    )


def _needs_lookup(member_address: str, own_address: str) -> bool:
    """Whether only a resolver can tell if two addresses with the same port are the same."""
    member_host, _, member_port = member_address.rpartition(":")
    own_host, _, own_port = own_address.rpartition(":")
    if member_port != own_port or member_host.lower() == own_host.lower():
        return False
    own = _ip(own_host)
    return own is None or (_ip(member_host) is None and not own.is_unspecified)


async def _resolves_elsewhere(member_address: str, own_address: str) -> bool:
    """Whether no IP address of `member_address` is one of `own_address`."""
    try:
        own = await resolve(own_address)
    except ConnectFailed:
        return False
    try:
        member = await resolve(member_address)
    except ConnectFailed:
        # Other machines may know the name, but they cannot reach a loopback address.
        return all(map(is_loopback, own))
    return all(is_unreachable(each, listening) for each in member for listening in own)


def is_unreachable(member_address: str, bound_address: str) -> bool:
    """Whether the two addresses certainly differ. A host name may resolve to any IP address."""
    member_host, _, member_port = member_address.rpartition(":")
    bound_host, _, bound_port = bound_address.rpartition(":")
    if not member_port.isdecimal() or not int(member_port):
        return False  # the membership promises no particular port
    if int(member_port) != int(bound_port):
        return True
    member, bound = _ip(member_host), _ip(bound_host)
    if member is None:
        return False
    if bound is None:
        return is_loopback(bound_address) and not member.is_loopback
    return not bound.is_unspecified and member != bound


def _ip(host: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(host.strip("[]"))
    except ValueError:
        return None
