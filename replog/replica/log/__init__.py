"""The replica's access to log entries.

`entries` encodes and fetches them, `entry_cache` holds the recent ones, and `history` serves the
change feed.
"""
