"""Numeric etcd IDs for replog's cluster and node names."""

from __future__ import annotations

import hashlib


def number_of(name: str) -> int:
    """A stable 64-bit ID for `name`. It is never 0, which means "none" in etcd."""
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:8], "big") or 1
