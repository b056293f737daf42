"""Enumerates sequences of operator-level faults on whole nodes.

See docs/internals/verification.md.
"""
