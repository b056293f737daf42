"""The limits that the key-value store checks in `apply` at cluster version 2. They are frozen."""

from __future__ import annotations

from typing import Final

from replog.kv.commands import OTHER, InvalidCommand, Transaction, decode_command, only_reads
from replog.kv.errors import StoreRefusal, TooManyOperations
from replog.kv.transactions import check_counts, check_rules

_OPERATIONS_MAX: Final = 5_000
_PAST_RANGES_MAX: Final = 16


def check_limits(transaction: Transaction) -> None:
    """Raises `TooManyOperations`."""
    check_counts(transaction, _OPERATIONS_MAX, _PAST_RANGES_MAX)


def ambiguity(payload: bytes) -> str:
    """Why the builds before these limits may have left another state with this command, or ""."""
    if payload[:1] != bytes((OTHER,)):
        return ""
    try:
        command = decode_command(payload)
        if type(command) is Transaction and not only_reads(command):
            check_rules(command)
            check_limits(command)
    except TooManyOperations as error:
        return f"it has {error}"
    except (InvalidCommand, StoreRefusal, RecursionError):
        pass  # every build refuses it
    return ""
