"""Raft cores without disk or network, driven one step at a time.

`cluster` is the minimal driver, and `script` controls it with readable scripts.
"""
