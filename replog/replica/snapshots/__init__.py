"""When a replica takes a snapshot, and how one comes to a node that needs it.

Begin with `policy`, which decides. `transfer` sends and receives, and `restorer`
replaces the state by what was received.
"""
