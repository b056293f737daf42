"""The command line `replog`.

Internal: not part of the public API.
"""
