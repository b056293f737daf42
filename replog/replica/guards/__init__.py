"""Guards against faults outside Raft's model. Each module starts with the fault that it handles.

- stale or lost identities: `epoch`, `incarnations`, `process_runs`, `readmission`
- bootstrap after data loss: `bootstrap`
- diverged or unrestored state: `state_digest`, `state_repair`, `quarantine`
- non-monotonic reads after a restart: `read_floor`
- a stalled disk: `slow_disk`
"""
