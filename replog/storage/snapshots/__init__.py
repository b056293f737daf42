"""Snapshot files.

`store` manages a directory of them, `format` defines their layout, and `receiving` stores an
incoming one.
"""
