"""Taking, transferring and restoring snapshots.

`policy` decides when, and `transfer` streams them.
"""
