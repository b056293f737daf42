"""Verifies that equal logs have produced equal outcomes and states.

They do only if `apply` is deterministic, its code has not changed, and memory is intact. The log
shows none of that, so a node describes its state at an index by named checksums, the *parts*:

- `replog.replica.sessions.tally`: running checksums of the commands' results
- `digester`: checksums of the state, within a share of the node's time

It then compares them in two directions:

- `replay`: with the record that it wrote when it first applied those commands
- `comparison`: with its peers

`trust` has the table of what the node may do with its state. The other modules supply its facts:

- `points` computes this node's parts, `reporter` sends them, and `verdicts` acts on differences
- `verification` confirms a restarted node's state with its peers, by the steps in `rules`
- `mixed` does so while the members run different code, and `switches` when that code changes
- `quarantine` takes a wrong state out of service, and `replacement` guards what replaces it

`auditor` connects them to the applier and the peers.
"""
