"""Guards against faults outside Raft's model. Each module starts with the fault that it handles.

- diverged or unrestored state: `state_repair`, `quarantine`
- non-monotonic reads after a restart: `read_floor`
- a stalled disk: `slow_disk`
"""
