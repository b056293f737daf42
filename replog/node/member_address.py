"""Warns at startup if a node does not listen where peers and clients will look for it.

This is not an error. A single embedded node works on any port, and a port may be forwarded.
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, ip_address

from replog.config import NodeConfig, is_loopback
from replog.text.loggers import named_logger

logger = named_logger("replog")


def warn_if_unreachable(config: NodeConfig, member_address: str, bound_address: str) -> None:
    """`bound_address` is that of the listener for peers, with its actual port."""
    # With `advertise_address`, the operator states that this address leads to the listener too.
    if all(is_unreachable(member_address, each) for each in (bound_address, config.advertise_address) if each):
        logger.warning(
            '%s: this node is not reachable at its member address %s, because it listens on %s; set %s="%s", or change'
            " the member address with `replog member update NODE ADDRESS`. If that address is forwarded to this"
            " node, set it as advertise_address",
            config.node_id,
            member_address,
            bound_address,
            "peer_bind_address" if config.peer_bind_address else "bind_address",
            member_address,
        )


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
