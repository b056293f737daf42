"""Writes the files of a deployment, and operates a cluster under Docker Compose.

This package needs only the standard library, because `cluster/compose.sh` runs it from a checkout
that is not installed.

Internal: not part of the public API.
"""
