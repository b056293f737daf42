"""Sizes the batches of `bulk_create` and `bulk_update` so that each statement fits a log entry."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import date
from typing import Any

from replog.sqlite.dbapi.batches import parameter_bytes, rows_per_batch


def fitting_count(fields: Sequence[Any], objects: Sequence[Any], count_max: int, connection: Any) -> int:
    """Return how many consecutive objects fit a statement, wherever their batch begins."""
    fields = [field for field in fields if hasattr(field, "attname")]  # Django also passes names
    sizes = [sum(_value_bytes(field, each, connection) for field in fields) for each in objects]
    return rows_per_batch(sizes, count_max)


def _value_bytes(field: Any, instance: object, connection: Any) -> int:
    """Estimate the size of a parameter. The limit on their number already bounds the small ones."""
    value = getattr(instance, "__dict__", {}).get(field.attname)  # the attribute could run a query
    if value is None or isinstance(value, int | float | date):
        return 0
    if not isinstance(value, str | bytes):
        with suppress(Exception):  # Django reports an invalid value when it builds the statement
            value = field.get_db_prep_save(value, connection)
    return parameter_bytes(value)
