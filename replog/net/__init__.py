"""The one door of a node: a single address for browsers, probes, gRPC clients, peers and the Python
client.

Begin with `listener`, which looks at the first bytes of a connection and decides what it speaks.
Nothing here knows Raft. Everything is an `asyncio.Protocol` over an `asyncio.Transport`, so the
same code runs over plain TCP, over TLS (`tls`) and on the simulator's network.

Internal: not part of the public API.
"""
