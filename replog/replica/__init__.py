"""One member of a group, synchronous: core, log, state machine, and who waits for them.

It has no clock, no task and no socket. Begin with `replica`: `Replica.turn` takes `Inputs` and
yields effects, in the order in which they must be carried out. `replog.node` does that with
asyncio, and the simulator in virtual time.

Internal: not part of the public API.
"""
