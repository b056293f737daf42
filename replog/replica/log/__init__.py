"""The replica's access to log entries.

`entries` encodes and fetches them, and `entry_cache` holds the recent ones. `timeline` and
`sampling` describe the log for comparisons with peers.
"""
