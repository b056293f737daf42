"""The `replog` command line.

Internal: not part of the public API.
"""
