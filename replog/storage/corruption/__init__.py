"""The storage's part in repairing corruption. `replog.replica.repair` talks to the peers.

- `blocks` finds the intact entries in a corrupt segment, and `lineage` says which log they are of.
- At the start, `survey` decides how much of the log can be used, and `salvage` keeps the rest.
- While the node runs, `scrub` looks for corruption, and `repairer` patches it in place.
- `lost_hard_state` replaces that file, and `offline_repair` plans `replog wal repair`.
- `evidence` keeps the corrupt bytes.
"""
