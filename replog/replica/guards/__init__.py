"""Guards against faults outside Raft's model. Each module starts with the fault that it handles.

- a stalled disk: `slow_disk`
"""
