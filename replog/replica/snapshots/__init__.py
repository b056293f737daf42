"""Taking, transferring and restoring snapshots.

`policy` decides when, `transfer` streams them, and `requester` fetches one for a repair.
"""
