"""Verifies that equal logs have produced equal outcomes and states.

They do only if `apply` is deterministic, its code has not changed, and memory is intact. The log
shows none of that, so a node describes its state at an index by named checksums, the *parts*:

- `replog.replica.sessions.tally`: running checksums of the commands' results
- `digester`: checksums of the state, within a share of the node's time

It then compares them in two directions:

- `replay`: with the record that it wrote when it first applied those commands
- `comparison`: with its peers

`auditor` chooses the indexes and acts on the verdicts. `trust` says whether the state may be used,
by the table in `rules`. `quarantine` takes a wrong state out of service, and replaces it.
"""
