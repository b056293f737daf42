"""The asyncio shell around a replica, with its tasks, threads and sockets.

Start with `node.Node`, the class that applications embed. It combines one `Host` (listeners, peers,
clock, metrics) with one `Group` (a replica). Only the group's owner task, in `driver`, touches the
replica.

Internal: not part of the public API.
"""
