"""One replica, without I/O scheduling: the Raft core, log, state machine and pending requests.

It is synchronous, and has no clock, tasks or sockets. Start with `Replica.turn`, which takes a
batch of `Inputs` and yields effects in the order in which they must be executed. One such call is a
*turn*. `replog.node` executes the effects with asyncio.

Internal: not part of the public API.
"""
