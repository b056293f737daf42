"""Erases a service's deleted records on all members, and reports where they remain.

The state machine erases its own files once it has applied the command. The records are also in the
Raft log and in earlier snapshots, which each member removes when it is asked here. The member that
the operator has reached asks the others, since their addresses may work only inside the cluster.
"""

from __future__ import annotations

import asyncio
from typing import Final

from replog.errors import ConfigError, ReplogError, StorageFailed, TryLater, Unavailable
from replog.filesystem import OS_FILE_SYSTEM, list_if_present
from replog.node.backup.shipper import Shipper
from replog.node.group import Group
from replog.node.handlers.forwarding import MemberClient
from replog.replica.snapshots.purge import Purge
from replog.rpc import admin_pb2 as pb
from replog.rpc import methods
from replog.service.deadlines import within
from replog.statemachine.kinds import traits_of
from replog.storage.data_directory import DiskStorage, data_directory_of
from replog.types import Index, NodeId

_SECONDS_MAX: Final = 86_400.0
_POLL_SECONDS: Final = 0.2
_RETRY_SECONDS: Final = 3.0
_PROBLEM_SECONDS: Final = 60.0
"""An obstacle, such as a corrupt file, is reported once it has lasted this long."""
_FOLLOWER_SECONDS: Final = 5.0
"""A follower that takes longer than this to store the log gets a snapshot instead."""


class Erasure:
    """One call. Repeating it is harmless, and continues where it has ended."""

    def __init__(self, group: Group, shipper: Shipper | None, timeout: float | None) -> None:
        if (eraser := group.services.built_in.eraser) is None:
            kind = traits_of(type(group.state_machine)).kind
            raise ConfigError("the cluster's state machine", kind.value, "the event log")
        self._eraser, self._group, self._shipper = eraser, group, shipper
        self._replica = group.running().replica
        self._clock = asyncio.get_running_loop().time
        self._ends = self._clock() + (timeout or _SECONDS_MAX)
        self._unhindered_at = self._clock()

    async def answer(self, request: pb.EraseRequest) -> pb.AdminReply:
        if not request.node:
            number = await within(self._left_seconds, self._eraser.begin(request.streams))
            return pb.AdminReply(message=await self._everywhere(number))
        if request.node != self._group.config.node_id:
            raise Unavailable(f"the node at that address is {self._group.config.node_id}")
        return pb.AdminReply(message="erased", index=await self._here(request.erasure))

    async def _everywhere(self, number: int) -> str:
        results: dict[NodeId, Index | ReplogError] = {}
        # A node that joins meanwhile may have received the log or the files before their erasure.
        while members := sorted(self._replica.core.membership.members.keys() - results.keys()):
            results.update(
                zip(members, await asyncio.gather(*(self._at(each, number) for each in members)), strict=True)
            )
        indexes = {node: each for node, each in results.items() if not isinstance(each, ReplogError)}
        done = f"The deleted records are erased on {', '.join(indexes) or 'no member'}."
        if failures := [f"{node}: {each}." for node, each in results.items() if node not in indexes]:
            raise Unavailable(
                " ".join(
                    [
                        "the records are deleted, but their erasure is not complete.",
                        done,
                        *failures,
                        "Then repeat the command",
                    ]
                )
            )
        index = indexes.get(self._replica.core.leader or "", max(indexes.values()))  # the leader uploads
        backups = await self._shipper.describe_up_to(index) if self._shipper is not None else []
        manual = "Any backup or snapshot export that you have made earlier still holds them."
        return "\n".join([done, *self._eraser.remaining_copies(), *backups, manual])

    async def _at(self, node: NodeId, number: int) -> Index | ReplogError:
        config = self._group.config
        try:
            if node == config.node_id:
                return await self._here(number)
            if not (address := self._replica.admission.routes.others().get(node)):
                return Unavailable("its address is not known")
            async with MemberClient(address, tls=config.certificate_files or "", timeout=self._left_seconds) as member:
                return (await member.call(methods.ERASE, pb.EraseRequest(node=node, erasure=number))).index
        except ReplogError as error:
            return error

    @property
    def _left_seconds(self) -> float:
        return max(0.001, self._ends - self._clock())

    # -- this member ------------------------------------------------------------------------------

    async def _here(self, number: int) -> Index:
        """Returns an index after which no snapshot of this node has had the records."""
        directory = data_directory_of(self._replica.storage)
        assert directory is not None, "a state on disk has a data directory"
        index = await self._until_files_erased(number)
        # Later entries may have the data too, such as a repeated append that stored nothing.
        await self._purge_log(directory, self._replica.applied_index)
        try:
            await self._until_unpinned()
            leftovers = directory._replog_leftovers()
        except OSError as error:
            raise StorageFailed(f"{directory.directory}: {error}") from error
        if self._shipper is not None and self._replica.core.is_leader:
            # Earlier points expire only behind later snapshots, and the log may be idle at `index`.
            await within(self._left_seconds, self._eraser.advance_log())
            self._shipper.follow_erasure()
        if leftovers:
            raise Unavailable(
                f"a repair or a restore has set aside {', '.join(leftovers)}, which may hold deleted records. "
                "Delete that if the cluster has all the data that you need"
            )
        return index

    async def _until_files_erased(self, number: int) -> Index:
        while True:
            try:
                # Not through `Node.query`, which another node may answer during a rollout.
                await within(_PROBLEM_SECONDS, self._group.reads.confirm_state(), reads=True)
                index, problem = self._eraser.progress(number)
            except TryLater as error:
                index, problem = 0, str(error)
            if index:
                return index
            await self._pause("it is still searching its files", problem)

    async def _purge_log(self, directory: DiskStorage, index: Index) -> None:
        replica, patience_ends, awaits_backup = self._replica, self._clock() + _FOLLOWER_SECONDS, False

        def may_remove(end: Index) -> bool:
            nonlocal awaits_backup
            awaits_backup = self._shipper is not None and self._shipper.needs_log_up_to(end)
            return not awaits_backup and (replica.core.replicated_index >= end or self._clock() >= patience_ends)

        purge = Purge(directory, replica.state.snapshots, index, may_remove)
        while not purge.is_done:
            if replica.corruption.is_active:
                problem = "its log is being repaired"
            elif replica.space.is_disk_low:
                problem = "its disk is full; lower the retention, or add space"
            else:
                problem = "the continuous backup has not stored its log yet" if awaits_backup else ""
                await self._group.in_turn(lambda: replica.after_writes(purge.step))
            await self._pause("it is still compacting its log", problem)

    async def _until_unpinned(self) -> None:
        """A transfer or a backup may still have links to the files as they were."""
        if (files := self._replica.application.checkpoints.files) is not None:
            pinned = set(list_if_present(OS_FILE_SYSTEM, files.pool.directory))
            while pinned := pinned.intersection(list_if_present(OS_FILE_SYSTEM, files.pool.directory)):
                await self._pause("a backup or a follower is still reading its earlier files")

    async def _pause(self, activity: str, problem: str = "") -> None:
        """Wait before the next look, or raise `Unavailable` if that is of no use."""
        self._group.running()
        now = self._clock()
        if not problem:
            self._unhindered_at = now
        if now >= min(self._ends, self._unhindered_at + _PROBLEM_SECONDS):
            raise Unavailable(problem or activity)
        await asyncio.sleep(min(_RETRY_SECONDS if problem else _POLL_SECONDS, self._left_seconds))
