"""Adds the library to a connection."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import Any, NoReturn

from replog.sqlite.library.aggregates import AGGREGATES
from replog.sqlite.library.caller import Caller
from replog.sqlite.library.scalars import SCALARS
from replog.sqlite.library.temporal import TEMPORAL
from replog.sqlite.library.zones import MissingRules, with_rules


def add_library(connection: sqlite3.Connection, caller: Caller | None = None) -> None:
    """A connection without a `caller` is not replicated, so it may use this machine's zones."""
    for (name, count), function in SCALARS.items():
        # Only the random functions have no arguments.
        call = partial(_unless_null, function, caller or _LocalCaller())
        connection.create_function(name, count, call, deterministic=count > 0)
    for (name, count), function in TEMPORAL.items():
        call = partial(_with_given_zones, function, caller) if caller else partial(_with_local_zones, function)
        connection.create_function(name, count, call, deterministic=True)
    for name, aggregate in AGGREGATES.items():
        connection.create_aggregate(name, 1, aggregate)


def _unless_null(function: Callable[..., Any], caller: Caller, *arguments: object) -> Any:
    return None if None in arguments else function(caller, *arguments)


def _with_given_zones(function: Callable[..., Any], caller: Caller, *arguments: object) -> Any:
    try:
        return function(*arguments)
    except MissingRules as zone:
        caller.refuse(f"the time zone {zone} without its rules, which may differ between nodes: use Django's ORM")


def _with_local_zones(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except MissingRules:
        return function(*arguments[:-2], *(zone and with_rules(zone) for zone in arguments[-2:]))


class _LocalCaller:
    def random_bytes(self, size: int) -> bytes:
        return os.urandom(size)

    def current_time(self) -> datetime:
        return datetime.now(UTC).replace(tzinfo=None)

    def reserve(self, size: int) -> None:
        pass

    def charge(self, steps: int) -> None:
        pass

    def refuse(self, reason: str) -> NoReturn:
        raise ValueError(reason)
