"""A node's durable storage: hard state, log and snapshots.

`interface` defines what the replica needs, and `data_directory` implements it on disk.
"""
