"""Fake disks, and tests of what a program recovers from them.

`memory_files` is the one in-memory filesystem. `virtual` adds random crashes and faults for
simulated clusters, and `enumerator` every crash of one recorded run. `storage_suite` is the
conformance suite for implementations of `Storage`.
"""
