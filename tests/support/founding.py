"""A cluster with a member that has never run, as releases up to 0.18.0 could found it."""

from __future__ import annotations


def stop_waiting(node):
    """Let this running initial member vote as a part of an ordinary majority."""
    node._group.owner.replica.core.bootstrap()


async def found_without_the_rest(cluster, *names):
    for name in names:
        await cluster.start(name)
        stop_waiting(cluster.nodes[name])
