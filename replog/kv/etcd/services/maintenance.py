"""etcd's Maintenance service."""

from __future__ import annotations

import asyncio
import hashlib
import math
import tempfile
from collections.abc import Generator
from contextlib import closing, suppress
from pathlib import Path
from typing import IO, Any, Final, cast

from replog import filesystem
from replog.config import NodeConfig
from replog.kv.commands import PAGE_BYTES_MAX, TO_THE_END, Alarm
from replog.kv.etcd import errors
from replog.kv.etcd.backend import Backend, Handlers, number_of
from replog.kv.etcd.database.buckets import write_database
from replog.kv.etcd.methods import CallContext, next_message, parse
from replog.kv.etcd.options import STORAGE_VERSION, VERSION
from replog.kv.etcd.services.members import node_of
from replog.kv.snapshot import StoreSnapshot
from replog.kv.store import KeyValueStore
from replog.kv.versions.past import HistoryCursor, all_at, written_to
from replog.kv.versions.scans import with_values
from replog.kv.versions.version import Version, mark_of
from replog.net import streams
from replog.net.streams import Refused, Stream
from replog.rpc.etcd import api_pb2 as pb
from replog.security.identity import ClientRole
from replog.types import Term
from replog.wal.format.checksum import crc32

_PART_BYTES: Final = 64 * 1024
_COPIES_MAX: Final = 2
"""Concurrent snapshot downloads. Each takes disk space for as long as its client reads."""
UNREAD_SECONDS_MAX: Final = 30.0
"""A download that has stalled for this long is aborted if another client needs its slot."""


class MaintenanceService(Handlers):
    def __init__(self, api: Backend) -> None:
        super().__init__(api)
        self._copies: dict[asyncio.Timeout, float] = {}
        """The active downloads, each with the time since which it has waited for its client."""

    async def status(self, _request: pb.StatusRequest, _call: CallContext) -> pb.StatusResponse:
        api, status = self._api, self._api.node.status()
        alarms = [f"memberID:{member} alarm:{pb.AlarmType.Name(kind)} " for member, kind in api.alarms]
        size_bytes, refusal = api.size_bytes, api.gate.refusal()
        problems = [] if status.leader is not None else [errors.NO_LEADER[1]]
        if refusal is not None:  # operators need the status even then
            problems.append(f"etcdserver: {refusal}")
        problems += [f"etcdserver: {low}" for low in (status.disk_low, status.memory_low) if low]
        return pb.StatusResponse(
            header=api.header(),
            version=VERSION,
            dbSize=size_bytes,
            dbSizeInUse=size_bytes,
            leader=number_of(status.leader) if status.leader is not None else 0,
            raftIndex=status.committed_index,
            raftTerm=status.term,
            raftAppliedIndex=status.applied_index,
            errors=[*problems, *alarms],
            isLearner=status.node_id not in status.membership.voters,
            storageVersion=STORAGE_VERSION,
            dbSizeQuota=api.options.quota_bytes,
            downgradeInfo=pb.DowngradeInfo(enabled=False),
        )

    async def alarm(self, request: pb.AlarmRequest, call: CallContext) -> pb.AlarmResponse:
        api = self._api
        api.guard.check_token(call)
        if request.action not in pb.AlarmRequest.AlarmAction.values():
            known = ", ".join(pb.AlarmRequest.AlarmAction.keys())
            raise Refused(streams.INVALID_ARGUMENT, f"action: found {request.action}, allowed: {known}")
        await api.read()
        of_all = request.action == pb.AlarmRequest.GET or not request.memberID
        wanted = {
            (member, kind)
            for member, kind in api.store.alarms
            if request.alarm in (pb.NONE, kind) and (of_all or request.memberID == member)
        }
        if request.action == pb.AlarmRequest.ACTIVATE:
            if request.alarm == pb.NONE:
                return pb.AlarmResponse(header=api.header())
            if request.alarm not in pb.AlarmType.values():
                known = ", ".join(pb.AlarmType.keys())
                raise Refused(streams.INVALID_ARGUMENT, f"alarm: found {request.alarm}, allowed: {known}")
            wanted = {(request.memberID, request.alarm)}
            shown = wanted
        else:
            shown = wanted.intersection(api.alarms)
        wants_space_alarms = request.action == pb.AlarmRequest.GET and request.alarm in (pb.NONE, pb.NOSPACE)
        status = api.node.status()
        if wants_space_alarms and (
            status.disk_low or status.memory_low
        ):  # not replicated: it ends as soon as there is space
            shown.add((api.member_number, pb.NOSPACE))
        if request.action != pb.AlarmRequest.GET:
            for member, kind in sorted(wanted):
                await api.execute(Alarm(member, kind, request.action == pb.AlarmRequest.ACTIVATE))
        alarms = [
            pb.AlarmMember(memberID=member, alarm=kind)  # type: ignore[arg-type]  # a number is one
            for member, kind in sorted(shown)
        ]
        return pb.AlarmResponse(header=api.header(), alarms=alarms)

    async def defragment(self, _request: pb.DefragmentRequest, call: CallContext) -> pb.DefragmentResponse:
        self._api.guard.check_admin(call)
        await self._api.free_compacted()
        return pb.DefragmentResponse()

    async def move_leader(self, request: pb.MoveLeaderRequest, call: CallContext) -> pb.MoveLeaderResponse:
        api = self._api
        api.guard.check_admin(call)
        if not api.node.is_leader:
            raise Refused(streams.FAILED_PRECONDITION, "etcdserver: not leader")
        target = node_of(api, request.targetID, errors.BAD_TRANSFEREE)
        await api.node.transfer_leadership(target)
        return pb.MoveLeaderResponse()

    async def downgrade(self, _request: pb.DowngradeRequest, _call: CallContext) -> pb.DowngradeResponse:
        raise Refused(streams.INVALID_ARGUMENT, "etcdserver: invalid downgrade target version")

    # -- hashes and snapshots ---------------------------------------------------------------------

    async def hash(self, _request: pb.HashRequest, call: CallContext) -> pb.HashResponse:
        """The digest that replog's nodes compare among themselves."""
        await self._api.read(stale=True)
        self._api.guard.check_admin(call)
        return pb.HashResponse(header=self._api.header(), hash=crc32(self._api.store.state_digest()))

    async def hash_keys(self, request: pb.HashKVRequest, call: CallContext) -> pb.HashKVResponse:
        """The same on all nodes that have compacted at the same revision."""
        api, store = self._api, self._api.store
        await api.read(stale=True)
        api.guard.check_admin(call)
        revision, compacted, found = request.revision or store.revision, store.versions.compacted, 0
        store.check_revision(revision)
        with closing(store._in_steps(_written(store, compacted, revision), compacted)) as steps:
            for versions in steps:
                found = crc32(b"".join([mark_of(each).to_bytes(4, "little") for each in versions or ()]), found)
                await api.query_time.wait()
        return pb.HashKVResponse(
            header=api.header(), hash=found, compact_revision=compacted or -1, hash_revision=revision
        )

    async def snapshot(self, stream: Stream, call: CallContext) -> None:
        """Stream an etcd database file, followed by its SHA-256."""
        self._api.guard.check_admin(call)
        parse(pb.SnapshotRequest, await next_message(stream, self._api.options))
        self._free_slot()
        try:
            async with asyncio.timeout(None) as deadline:
                self._copies[deadline] = math.inf
                await self._send_copy(stream, deadline)
        except TimeoutError:
            if deadline in self._copies:
                raise
            raise Refused(
                streams.RESOURCE_EXHAUSTED,
                "etcdserver: too many requests: this download has stalled, and another client is waiting",
            ) from None
        finally:
            self._copies.pop(deadline, None)

    def _free_slot(self) -> None:
        """Free a download slot by aborting a stalled download, or raise `Refused`."""
        if len(self._copies) < _COPIES_MAX:
            return
        now = asyncio.get_running_loop().time()
        deadline = min(self._copies, key=self._copies.__getitem__)
        if now - self._copies[deadline] < UNREAD_SECONDS_MAX:
            self._api.answers.count_refused()
            raise Refused(*errors.TOO_MANY_REQUESTS)
        del self._copies[deadline]
        deadline.reschedule(now)

    async def _send_copy(self, stream: Stream, deadline: asyncio.Timeout) -> None:
        api = self._api
        await api.read(stale=True)
        directory = _directory_of(api._replog_context.config)
        if directory is not None:
            _check_free_space(directory, api.store.versions.size_bytes, copies=len(self._copies))
        header = api.header()
        loop = asyncio.get_running_loop()
        making = loop.run_in_executor(None, _make_copy, api.store.snapshot(), api.node.term, directory)
        try:
            file, size_bytes = await asyncio.shield(making)
        except asyncio.CancelledError:
            making.add_done_callback(_discard_copy)  # the thread cannot be cancelled
            raise
        except OSError as error:
            raise Refused(
                streams.RESOURCE_EXHAUSTED, f"{directory}: cannot write the snapshot copy: {error.strerror}"
            ) from error
        with file:
            while part := await asyncio.to_thread(file.read, _PART_BYTES):
                size_bytes -= len(part)
                response = pb.SnapshotResponse(
                    header=header, remaining_bytes=size_bytes, blob=part, version=STORAGE_VERSION
                )
                self._copies[deadline] = asyncio.get_running_loop().time()
                await stream.write(response.SerializeToString())
                if deadline not in self._copies:
                    raise TimeoutError
                self._copies[deadline] = math.inf


def role_for_alarm(request: pb.AlarmRequest) -> ClientRole:
    return ClientRole.READER if request.action == pb.AlarmRequest.GET else ClientRole.ADMIN


def _written(store: KeyValueStore, compacted: int, revision: int) -> Generator[list[Version] | None, None, None]:
    """Yield the keys at `compacted`, then all writes from there up to `revision`. None is a pause.

    The store may be written meanwhile, and compacted if `compacted` is pinned.
    """
    yield from with_values(store.versions, all_at(store.versions, compacted))
    cursor = HistoryCursor(compacted + 1)
    while cursor.revision <= revision:
        steps = written_to(store.versions, b"\0", TO_THE_END, cursor, revision, PAGE_BYTES_MAX)
        versions, cursor = yield from steps
        yield versions


def _directory_of(config: NodeConfig) -> str | None:
    """The directory for a temporary file as large as the state, since `/tmp` may be a tmpfs.

    None if the node has no data directory.
    """
    directory = config.directory
    return directory if Path(directory).is_dir() else None


def _check_free_space(directory: str, store_bytes: int, *, copies: int) -> None:
    """Raise `Refused` if the copy could leave the log, on the same disk, without free space."""
    free_bytes, wanted_bytes = filesystem.free_bytes(directory), (1 + 2 * copies) * store_bytes
    if free_bytes < wanted_bytes:
        raise Refused(
            streams.RESOURCE_EXHAUSTED,
            f"{directory}: has {free_bytes >> 20} MiB free, but a snapshot copy and the log need {wanted_bytes >> 20}"
            " MiB. Free some space, or use another node",
        )


def _discard_copy(making: asyncio.Future[tuple[IO[bytes], int]]) -> None:
    if not making.cancelled() and making.exception() is None:
        making.result()[0].close()


def _make_copy(snapshot: StoreSnapshot, term: Term, directory: str | None) -> tuple[IO[bytes], int]:
    """Return an anonymous, rewound file with the copy, and its size. Raises `OSError`."""
    file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115 - the caller closes it
    try:
        write_database(snapshot, term, file)
        file.seek(0)
        # Its type asks for methods that it never calls.
        file.write(hashlib.file_digest(cast("Any", file), "sha256").digest())
        size_bytes = file.tell()
        file.seek(0)
    except BaseException:
        with suppress(OSError):  # on a full disk it fails once more
            file.close()
        raise
    return file, size_bytes
