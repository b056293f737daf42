"""Fake disks.

`memory_files` is the one in-memory filesystem, and `virtual` adds random crashes and faults to it
for simulated clusters. `memory_storage` is a `Storage` without any files.
"""
