"""Enumerates sequences of operator-level faults on whole nodes. See docs/testing.md."""
