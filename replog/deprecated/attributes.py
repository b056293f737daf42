"""Deprecated attributes of public classes. Each `of_` function decorates what it names.

Every layer imports this module, so it loads nothing of replog but the errors.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial, wraps
from operator import attrgetter
from typing import Any, Final, TypeVar, cast

from replog.deprecated.aliases import (
    accept_keywords,
    add_method,
    add_overridable,
    add_property,
    add_renamed,
    current_names,
    renamed_attributes,
    renamed_fields,
    warn,
)
from replog.errors import SnapshotCorrupt

_Function = TypeVar("_Function", bound=Callable[..., Any])
_Class = TypeVar("_Class", bound=type[Any])


def of_object_access(cls: _Class) -> _Class:
    for name in ("before_objects", "in_older_words", "objects_ready"):
        add_renamed(cls, name, f"_{name}", "it is internal; use call() or read()")
    cls.__dir__ = current_names  # type: ignore[assignment]
    return cls


_MOVED_FROM_GROUP: Final = {
    "writes": "forwarder propose_again propose_elsewhere propose_for propose_local propose_numbered",
    "reads": (
        "confirm_state has_newest_state long_polls queries query_anywhere read_barrier read_for staleness_seconds"
    ),
    "feed": "applied_page check_objects follow own_applied_page with_history",
    "peers": "history_id leader_hint other_addresses peer_addresses",
    "local_state": "close_state_machine",
}
_PART_OF: Final = {name: part for part, names in _MOVED_FROM_GROUP.items() for name in names.split()}


def of_group(cls: _Class) -> _Class:
    """Keep what a group had before it was split, since `EtcdApi.group` hands it to programs."""
    for name, part in _PART_OF.items():
        add_property(cls, name, "it is internal; use the methods of the node", attrgetter(f"{part}.{name}"))
    add_property(cls, "query_until_true", "it is internal; use long_poll()", attrgetter("reads.long_polls.wait"))
    add_property(cls, "reads_here", "it is internal", attrgetter("reads._reads_here"))
    add_property(cls, "query_waiters", "use EtcdApi.hub", attrgetter("services.built_in.hub"))
    return cls


def of_node(**parts: type) -> Callable[[_Class], _Class]:
    """`parts` are the classes that now have most of these methods, by their names in the group."""
    return partial(_of_node, parts)


def _of_node(parts: dict[str, type], cls: _Class) -> _Class:
    def check_readable(self: Any) -> None:
        self._group.running().gate.check()

    async def until_restored(self: Any) -> None:
        await self._group.running().gate.wait()

    async def query_until_true(self: Any, request: bytes, seconds: float) -> object:
        self._group.running()
        if self._replog_objects is None:
            return await self._group.reads.long_polls.wait(request, seconds)
        return await self._replog_objects.wait_for(seconds, request)

    def commands_seen(self: Any, node: str, commands: bytes) -> None:
        self._group.started().replica.announcer.commands_seen(node, commands)

    def of_part(name: str) -> Callable[..., Any]:
        part = _PART_OF[name]
        bound = attrgetter(f"_group.{part}.{name}")
        return wraps(getattr(parts[part], name))(lambda self, /, *args, **kwargs: bound(self)(*args, **kwargs))

    for advice, methods in {
        "use changes()": map(of_part, ("applied_page", "check_objects")),
        "use lease_read()": [of_part("has_newest_state")],
        "use propose_many()": map(of_part, ("propose_again", "propose_numbered")),
        "use submit() or propose_many()": map(of_part, ("propose_for", "propose_local")),
        "use wait_for()": [query_until_true],
        "use read_barrier() or lease_read()": [of_part("read_for")],
        "use query() or read_barrier()": [check_readable, until_restored],
        "the node calls it itself": [commands_seen],
    }.items():
        for method in methods:
            add_method(cls, method.__name__, f"it is internal; {advice}", method)
    add_property(cls, "audience", "it is internal; use changes()", lambda n: n._group.started().commit_waiters)
    advice = "it is internal; use status(), the metrics or Node(observers=...)"
    add_property(cls, "observations", advice, attrgetter("_group.observations"))
    add_property(
        cls, "bound_http_address", "use bound_address", lambda n: n._endpoints and n._endpoints.bound_http_address
    )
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


_STATUS_FIELDS: Final = {"shut_out_by_epoch": "fenced_by_epoch", "founding": "bootstrap_pending"}
of_node_status = renamed_fields(**_STATUS_FIELDS)


def with_old_status_keys(fields: dict[str, Any]) -> dict[str, Any]:
    """The JSON form of a status, with renamed fields under both names."""
    return fields | {old: fields[new] for old, new in _STATUS_FIELDS.items()}


def warn_of_idempotent() -> None:
    warn("idempotent=", "leave it out; every command is now retried and applied exactly once")


class _SessionKind:
    """A descriptor, since an alias inside the enum could not warn."""

    def __get__(self, _instance: object, owner: Any) -> Any:
        warn("EntryKind.SESSION", "use EntryKind.SYSTEM")
        return owner.SYSTEM


def of_entry_kind(cls: _Class) -> _Class:
    cls.SESSION = _SessionKind()
    return cls


def of_membership(cls: _Class) -> _Class:
    def with_member(self: Any, node: str, member: object) -> Any:
        return replace(self, members={**self.members, node: member})

    add_method(cls, "with_member", "use dataclasses.replace(membership, members=...)", with_member)
    return cls


def of_raft_core(cls: _Class) -> _Class:
    cls.__init__ = accept_keywords(cls.__init__, "RaftCore", {"is_founder": "is_initial_member"})
    add_renamed(cls, "found", "bootstrap")
    add_renamed(cls, "waits_for_founders", "waits_for_initial_members")
    # None has always meant that the caller must pass the message to `receive`.
    add_method(cls, "append_next", "use receive()", lambda self, message: None)  # noqa: ARG005
    add_property(cls, "awaits_round", "use Ready.reads, which reports each read", lambda c: bool(c._s.reads.rounds))
    return cls


def of_etcd_api(cls: _Class) -> _Class:
    cls.__init__ = accept_keywords(cls.__init__, "EtcdApi", {"on_lone_read": "on_single_read"})
    methods = {"ask": "execute", "has_room": "fits_quota", "tell_refused": "audit_refusal"}
    add_overridable(cls, methods, keywords={"needs_room": "adds_data"})
    add_renamed(cls, "rooms", "call_quotas")
    add_property(cls, "group", "it is internal; use the methods of node", attrgetter("node._group"))
    return cls


of_key_value_store = renamed_attributes(look="evaluate", look_in_steps="evaluate_in_steps")


def of_open_log(function: _Function) -> _Function:
    return cast("_Function", accept_keywords(function, "wal.open", {"vouched_sequence": "durable_sequence"}))


def of_log(cls: _Class) -> _Class:
    def write_frames(self: Any, buffer: bytes, ends: Sequence[int]) -> Any:
        return self.append_frames(buffer, ends, wait=False)

    add_method(cls, "write_frames", "use append_frames(wait=False)", write_frames)
    add_renamed(cls, "written_sequence", "next_sequence")
    return cls


def _corrupt_snapshots(store: Any) -> list[SnapshotCorrupt]:
    return [error for error in store.passed_over if isinstance(error, SnapshotCorrupt)]


def of_snapshot_store(cls: _Class) -> _Class:
    add_property(cls, "damaged", "use passed_over", _corrupt_snapshots)
    return cls


def of_disk_storage(cls: _Class) -> _Class:
    def export_snapshot(self: Any, meta: object, path: str) -> None:
        self._snapshots.export(meta, path)

    add_method(cls, "export_snapshot", "use the command `replog snapshot export DATA_DIR FILE`", export_snapshot)
    add_property(cls, "damaged_snapshots", "use repairs", lambda self: tuple(_corrupt_snapshots(self._snapshots)))
    add_property(cls, "log_recovery", "use repairs", attrgetter("_log.recovery"))
    return cls
