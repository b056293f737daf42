"""What the server, the command line and the test clusters may do with a `Node` beyond its API."""

from __future__ import annotations

from replog.config import NodeConfig
from replog.node.endpoints import Endpoints
from replog.node.group import Group
from replog.node.node import Node
from replog.node.troubles import Kind


def group_of(node: Node) -> Group:
    return node._group


def endpoints_of(node: Node) -> Endpoints | None:
    """Return the listeners and the transport, which exist once the node has started."""
    return node._endpoints


async def start_on_this_loop(node: Node) -> None:
    """Run the steps of `Node.start` in the caller's task, so that a simulation can drive them."""
    await node._start()


def reconfigure(node: Node, config: NodeConfig) -> None:
    """Apply the settings that may change while the node runs."""
    node._group.started().replica.reconfigure(config)
    if node._join_service is not None:
        node._join_service.reconfigure(config)


def report_trouble(node: Node, kind: Kind, text: str) -> None:
    """Show `text` among the node's warnings. An empty text withdraws the warning."""
    assert node._host is not None, "the node has started"
    node._host.troubles.reported[kind] = text


def has_left_backup_incomplete(node: Node) -> bool:
    """Whether the node has stopped without a successor, and could not upload its last writes."""
    return node._shipper is not None and node._shipper.has_left_writes
