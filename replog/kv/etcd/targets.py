"""Describes what a request of etcd's API acts on, for the audit log."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from google.protobuf.message import Message

from replog.security.audit import describe_target
from replog.types import NodeId

_FIELDS: Final = frozenset(
    {"name", "user", "role", "perm", "permType", "key", "range_end", "revision", "action", "alarm", "version"}
    | {"ID", "targetID", "memberID", "peerURLs", "isLearner"}
)
"""Only these are shown, so that no password or value can reach the log."""
_OF_MEMBERS: Final = ("ID", "targetID", "memberID")


def target_of(request: Message, members: Mapping[int, NodeId]) -> str:
    """`members` has the node ids by their numbers in etcd's API."""
    return describe_target(_fields(request, members))


def _fields(request: Message, members: Mapping[int, NodeId]) -> Iterator[tuple[str, object]]:
    for field in request.DESCRIPTOR.fields:
        if field.name not in _FIELDS:
            continue
        value = getattr(request, field.name)
        if isinstance(value, Message):
            yield from _fields(value, members)
        elif field.enum_type is not None:  # its default, such as READ, means something too
            known = field.enum_type.values_by_number.get(value)
            yield field.name, known.name if known is not None else value
        elif field.name in _OF_MEMBERS and value in members:
            yield "member", members[value]
        elif value:
            yield field.name, " ".join(value[:4]) if field.name == "peerURLs" else value
