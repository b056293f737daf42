"""What keeps a replica from working on a false belief about itself, its peers or its state.

Each module opens with the danger it is there for:

- who a node is: `epoch`, `incarnations`, `process_runs`
- the first start: `bootstrap`
- states that differ or could not be restored: `state_digest`, `state_repair`, `quarantine`
- a disk that stalls: `slow_disk`
"""
