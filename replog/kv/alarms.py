"""What the alarms of etcd's API mean to an operator."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from replog.service.built_in import ActiveAlarm

_NO_SPACE: Final = (
    "the store has exceeded quota_bytes, and refuses etcd writes that add data: delete keys and run "
    "`replog kv compact`, or raise quota_bytes; then run `replog alarm disarm`"
)
_CORRUPT: Final = (
    "an operator or a tool has raised it, and the store refuses all etcd writes: find out why, and then run "
    "`replog alarm disarm`"
)
_KINDS: Final = {1: ("NOSPACE", _NO_SPACE), 2: ("CORRUPT", _CORRUPT)}
"""By their numbers in etcd's protocol. The log may hold other numbers, which have no effect."""
NAMES: Final = tuple(name for name, _ in _KINDS.values())


def describe(alarms: Iterable[tuple[int, int]]) -> tuple[ActiveAlarm, ...]:
    """`alarms` has the member ID and the kind of each."""
    return tuple(
        ActiveAlarm(kind=_KINDS[kind][0], member_id=member, text=_KINDS[kind][1])
        for member, kind in sorted(alarms)
        if kind in _KINDS
    )


def number_of_kind(name: str) -> int | None:
    """None for a kind that this release does not know."""
    return next((number for number, (each, _) in _KINDS.items() if each == name), None)
