"""Changes the application's code, Python or SQLite without changing an acknowledged outcome.

Each node has a *code version*, and the log records which one is *in force*. The outcome of a
command is what the code in force does with it, so only a node with that code and an exact state
returns results (`replog.replica.audit.trust`). The other nodes store the log and vote.

The code changes at one index, once a majority of the voters has another version:

1. The leader holds new commands back, and applies its whole log.
2. It logs a `CodeSwitch` with a digest of its whole state.
3. A provisional state with the same digest becomes exact. A node with the new code and another
   digest fetches a snapshot.
4. The leader hands over to a node that has the new code and the exact state.
5. If that code has another schema, the new leader rehearses and logs it before it takes a command.
   If the rehearsal fails, it puts the previous code back in force, or pauses until a node has that.

A rollback is the same step. If no running node has the exact state, as after a restart of all
nodes, the leader may *adopt* a provisional one, and every node compares its state with that.

- `rules`: the leader's decisions, as functions of the members' reports
- `hosts`: counts fingerprints that differ only in per-host files as one version
- `fetching`: replaces a state that differs
- `coordinator`: exchanges the reports, and carries out the decisions
"""
