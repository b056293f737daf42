"""Taking, transferring and restoring snapshots.

`policy` decides when, `transfer` streams them, and `restorer` replaces the state.
"""
