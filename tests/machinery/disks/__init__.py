"""Tests of what a program recovers from its disk.

`enumerator` produces every crash of one recorded run, and `storage_suite` is the conformance suite
for implementations of `Storage`.
"""
