"""The network layer: one address for peers, clients, gRPC, health probes and browsers.

Start with `listener`, which detects a connection's protocol from its first bytes. Nothing here
knows Raft. Everything is an `asyncio.Protocol` on an `asyncio.Transport`, so the same code runs
over TCP, TLS and the simulator's network.

Admission control is in `slots` (connections), `quotas` (bytes and requests) and `scheduling` (time
on the event loop).

Internal: not part of the public API.
"""
