"""Short ways to give commands to a store."""

from __future__ import annotations

from replog.kv.commands import Command, Operation, Transaction, encode_command
from replog.kv.store import KeyValueStore


def together(*operations: Operation) -> Transaction:
    return Transaction([], [*operations])


def apply(store: KeyValueStore, *commands: Command) -> str:
    """Apply them as one batch. Returns why the last one was refused, or "done"."""
    *_, last = store.apply_batch(store.applied_index + 1, 1, 0, [*map(encode_command, commands)])
    return "done" if isinstance(last, bytes) else last.kind
