"""A cluster with a member that has never run, as releases up to 0.18.0 could found it."""

from __future__ import annotations


async def found_without_the_rest(cluster, *names):
    """Start these initial members, and let them elect a leader as an ordinary majority."""
    for name in names:
        await cluster.start(name)
        cluster.nodes[name]._group.owner.replica.core.bootstrap()
