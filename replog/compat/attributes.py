"""Deprecated attributes of public classes. Each function decorates the class it is named for."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from operator import attrgetter
from typing import Any, TypeVar

from replog.compat.deprecation import add_internal, add_property, current_names

_Class = TypeVar("_Class", bound=type[Any])


def of_object_access(cls: _Class) -> _Class:
    add_internal(cls, dict.fromkeys(("before_objects", "in_older_words", "objects_ready"), "use call() or read()"))
    cls.__dir__ = current_names  # type: ignore[assignment]
    return cls


def of_node(cls: _Class) -> _Class:
    add_internal(
        cls,
        {
            "applied_page": "use changes()",
            "audience": "use changes()",
            "check_objects": "use changes()",
            "check_readable": "use query() or read_barrier()",
            "commands_seen": "the node calls it itself",
            "has_newest_state": "use lease_read()",
            "observations": "use status(), the metrics or Node(observers=...)",
            "propose_again": "use propose_many()",
            "propose_for": "use submit() or propose_many()",
            "propose_local": "use submit() or propose_many()",
            "propose_numbered": "use propose_many()",
            "query_until_true": "use wait_for()",
            "read_for": "use read_barrier() or lease_read()",
            "until_restored": "use query() or read_barrier()",
        },
    )
    add_property(cls, "bound_http_address", "use bound_address", lambda n: n._host and n._host.bound_http_address)
    for name, metric, path in (
        ("turns", "replog_turns", "turns"),
        ("persists", "replog_persists", "persister.persists"),
        ("inline_persists", "replog_persists_inline", "persister.inline_persists"),
    ):
        add_property(cls, name, f"use the metric {metric}_total", partial(_count, attrgetter(path)))
    return cls


def _count(read: Callable[[Any], int], node: Any) -> int:
    owner = node._group.owner
    return read(owner) if owner is not None else 0
