"""Bugs below consensus, in the log, the hard state and recovery, and their scenarios."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from random import Random
from typing import Any, Final

from replog import wal
from replog.cluster_version import VERSION_3
from replog.errors import ReplogError, WalCorrupt, WalError
from replog.filesystem import SECTOR_BYTES, FileSystem
from replog.replica.sessions.table import Limits
from replog.storage import applied_mark, hard_state, opening
from replog.storage.files import replace_file
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.testing.disks.virtual import VirtualDisk
from replog.testing.simulator.node import SimulatedNode
from replog.testing.simulator.profiles import FaultProfile
from replog.testing.simulator.simulator import Plan, Simulator
from replog.types import NodeId
from replog.wal import segment
from replog.wal.format.codec import Codec, _Heads
from replog.wal.format.header import HEADER_BYTES
from replog.wal.log import Log
from replog.wal.opening import _forget_lost_writes
from replog.wal.recovery import torn_write
from replog.wal.recovery.apply import cut_and_zero
from tests.machinery.disks.enumerator import Image, Mark, enumerate_crashes
from tests.machinery.disks.storage_script import (
    DIRECTORY,
    installation_over_a_log_that_conflicts,
    installation_over_a_log_that_is_behind,
    observe,
    open_storage,
    states,
)
from tests.machinery.mutants.kills import CRASHES, Scenario, Seed
from tests.machinery.mutants.planting import Mutant, edit
from tests.support.old_versions import allowing_old_versions

_LOG: Final = "log"
_FRAME_OVERHEAD_BYTES: Final = 8
_ENTRY_BYTES: Final = SECTOR_BYTES - _FRAME_OVERHEAD_BYTES
"""With this length, an entry and its frame fill one sector."""
_OPTIONS: Final = wal.WalOptions(segment_bytes_max=8192, first_sequence=1, prepare_next=False)


def crashes_leave_whole_entries_behind_a_torn_one() -> None:
    """Crash during a batch of equal-sized entries, recover, write one more, and reopen the log.

    The new entry ends where the lost one ended. If recovery left the data after the torn write in
    place, it would now be parsed as the next entry, although it was never acknowledged.
    """
    options = wal.WalOptions(segment_bytes_max=8192, preallocate_bytes=4096, first_sequence=1, prepare_next=False)

    def work(files: FileSystem, mark: Mark) -> None:
        wal.create(_LOG, options, fs=files)
        mark("made")
        with wal.open(_LOG, options, sync=wal.ImmediateSync(), fs=files) as log:
            first = b"a" * (_ENTRY_BYTES - HEADER_BYTES)  # so that each later entry is a sector of its own
            log.append_many([first, *(bytes((98 + number,)) * _ENTRY_BYTES for number in range(5))])

    def check(image: Image, marks: Sequence[object]) -> bool:
        if not marks:
            return True
        files = image.open()
        try:
            log = wal.open(_LOG, options, sync=wal.ImmediateSync(), fs=files)
        except WalCorrupt:
            return False
        with log:
            written = log.append(b"z" * _ENTRY_BYTES)
        with wal.open(_LOG, options, fs=files) as log:
            assert log.last_sequence == written, f"entry {written} was the last one, now {log.last_sequence} is"
        return True

    enumerate_crashes(work, check)


def crashes_come_inside_an_installation() -> None:
    """Crash the installation of a snapshot over a log that conflicts with it.

    The directory must open, with the old state or the new one.
    """

    def check(image: Image, marks: Sequence[object]) -> bool:
        try:
            storage = open_storage(image.open())
        except ReplogError:
            return False
        observe(storage, *states(marks))
        storage.close()
        return True

    for script in (installation_over_a_log_that_conflicts, installation_over_a_log_that_is_behind):
        enumerate_crashes(script, check, base=MemoryFileSystem(directories=[DIRECTORY]), images_max=600)


def entry_is_appended_while_a_sync_ends() -> None:
    """Write an entry when the disk has synced the one before, but the log does not know it yet.

    Then cut the power.
    """
    disk, late = _disk_with_a_log(), list[bytes]()
    sync = disk._sync

    def sync_and_append(*arguments: Any) -> None:
        sync(*arguments)
        if late:
            log.append(late.pop())

    vars(disk)["_sync"] = sync_and_append
    log = _open(disk)
    log.append(b"first")
    late.append(b"second")
    log.sync()
    disk.power_cut(0.0)
    _check_durable(disk, log.durable_sequence)


def power_fails_after_a_rollover() -> None:
    """Sync entries into new segments, then lose everything that is pending on the disk."""
    disk = _disk_with_a_log()
    log = _open(disk)
    for _ in range(3 * _OPTIONS.segment_bytes_max // SECTOR_BYTES):
        log.append(b"a" * _ENTRY_BYTES)
    log.sync()
    disk.power_cut(0.0)
    _check_durable(disk, log.durable_sequence)


def power_fails_after_a_failed_sync() -> None:
    """A sync fails and drops some sectors, which stay in the page cache.

    The log is reopened without a reboot, and syncs one more entry. Then the power fails.
    """
    disk = _disk_with_a_log()
    log = _open(disk)
    log.append_many([b"a" * _ENTRY_BYTES] * 12)
    disk.fail_syncs = 1
    with suppress(WalError):
        log.sync()
    assert disk.sync_errors == 1
    durable = log.durable_sequence
    disk.process_exit()
    log = _open(disk)
    _check_reaches(log, durable)
    log.append(b"acknowledged")
    log.sync()
    disk.power_cut(0.0)
    _check_durable(disk, log.durable_sequence)


def bit_flips_in_the_middle_of_the_last_segment() -> None:
    """The log may refuse to open, but must not drop the synced entries after the corrupt one."""
    disk = _disk_with_a_log()
    with _open(disk) as log:
        log.append_many([b"a" * _ENTRY_BYTES] * 6)
        log.sync()
        durable, path = log.durable_sequence, log.segments()[-1].path
    disk.flip_bits(path, HEADER_BYTES + 2 * SECTOR_BYTES + _ENTRY_BYTES // 2, 1)
    with suppress(WalCorrupt), _open(disk) as found:
        _check_reaches(found, durable)


def _disk_with_a_log() -> VirtualDisk:
    disk = VirtualDisk(Random(1))
    wal.create(_LOG, _OPTIONS, fs=disk)
    return disk


def _open(disk: VirtualDisk) -> Log:
    return wal.open(_LOG, _OPTIONS, sync=wal.NoSync(), fs=disk)


def _check_durable(disk: VirtualDisk, durable: int) -> None:
    """Check that the log opens after a power failure, with all entries before `durable`."""
    try:
        found = _open(disk)
    except WalError as error:
        raise AssertionError(f"S14: the log does not open after a power failure: {error}") from error
    with found:
        _check_reaches(found, durable)


def _check_reaches(log: Log, durable: int) -> None:
    assert log.next_sequence >= durable, (
        f"S14: everything before {durable} was reported durable, but the log ends before {log.next_sequence}"
    )


def acknowledged_batch_loses_a_sector_like_a_torn_one() -> None:
    """A node that may have lost a committed batch must not elect a node that lacks it.

    Two of three nodes hold the batch, and one of them goes down. On the other a sector is zeroed,
    so its recovery truncates the batch. The third node never had it, and must not become leader
    (S4). The cluster resumes when the first node is back.

    S14 is disabled, because this disk has lost synced data.
    """
    plan = Plan(seed=1, faults=FaultProfile(nodes=3, clients=1), without=("S14",))
    with allowing_old_versions(), Simulator(plan) as simulator:
        simulator.session_limits = Limits()  # so that no entry about sessions follows the batch
        simulator.start_cluster(cluster_version_max=VERSION_3)  # later, the peers would repair it
        simulator.seconds(2)
        leader = simulator.require_leader()
        holder, third = simulator.others(leader)
        simulator.isolate(third)
        _commit_batch(simulator, leader)
        for node in (leader, holder):
            node.stop(power=False)
        _lose_sector(holder)
        applied_mark.remove(holder.disk, holder.config.node.directory)  # it would prove the loss
        simulator.reconnect()
        simulator.start_node(holder.node)
        simulator.seconds(10)
        simulator.start_node(leader.node)
        _settle(simulator, leader.node)


def _commit_batch(simulator: Simulator, leader: SimulatedNode) -> None:
    """Commit one batch of entries, over many sectors, on all nodes that are reached."""
    payloads = [f"{number} put k{number % 5} v{number}{'.' * 60}".encode() for number in range(1, 41)]
    before = simulator.ledger.committed_index
    leader.propose_group(payloads)
    simulator.seconds(1)
    assert simulator.ledger.committed_index == before + len(payloads)


def _lose_sector(node: SimulatedNode) -> None:
    """Zero the third sector from the end of the last segment's entries."""
    disk = node.disk
    path = max(path for path in disk.paths() if path.endswith(".wal"))
    content = disk.files()[path]
    end = len(content.rstrip(b"\0"))
    start = (end // SECTOR_BYTES - 2) * SECTOR_BYTES
    for offset in range(start, start + SECTOR_BYTES):
        if content[offset]:
            disk.flip_bits(path, offset, content[offset])
    node.may_refuse_start = node.record.corrupted = True


def _settle(simulator: Simulator, wanted: NodeId) -> None:
    """Check that the node which holds everything leads, and that the others catch up."""
    committed = simulator.ledger.committed_index
    simulator.seconds(10)
    leader = simulator.leader
    assert leader is not None, "L1: no leader, although all nodes are up"
    assert leader.node == wanted, f"L1: {leader.node} leads, {wanted} has the entries"
    for node in simulator.nodes.values():
        assert node.record.log.last_index >= committed, (
            f"L1: the log of {node.node} ends at {node.record.log.last_index}, {committed} is committed"
        )


LOG: tuple[Mutant, ...] = (
    Mutant(
        name="no sync of the directory after replacing the hard state",
        breaks="the rename of the hard state is not made durable",
        edits=(edit(replace_file, "fs.sync_dir(directory)", "pass"),),
        kills=(Seed(profile="crash-loop", seed=2, breaks=("S6", "S14")),),
    ),
    Mutant(
        name="no sync of the directory after making a segment",
        breaks="a new segment's name is not made durable",
        edits=(edit(segment.publish, "fs.sync_dir(directory)", "pass"),),
        kills=(Scenario(power_fails_after_a_rollover, ("S14",)),),
    ),
    Mutant(
        name="no sync at all",
        breaks="entries are acknowledged from the page cache",
        edits=(edit(Log.sync_written, "self._append_position.file.sync()", "pass"),),
        kills=(Seed(profile="crash-loop", seed=3, breaks=("S14",)),),
    ),
    Mutant(
        name="sync retried after an error",
        breaks="a failed sync is retried, and its success is trusted",
        edits=(
            edit(Log.sync_written, 'raise self._fail(error, "sync") from error', "self._append_position.file.sync()"),
        ),
        kills=(Scenario(power_fails_after_a_failed_sync, ("S14",)),),
    ),
    Mutant(
        name="what a failed sync left in memory is trusted",
        breaks="a reopened log reads the page cache instead of the disk",
        edits=(edit(_forget_lost_writes, "file.drop_cache()", "pass"),),
        kills=(Scenario(power_fails_after_a_failed_sync, ("S14",)),),
    ),
    Mutant(
        name="checksum over data only",
        breaks="the checksum does not cover an entry's length, so zeros parse as entries",
        edits=(
            edit(_Heads.__missing__, "codec.crc(head)", "0"),
            edit(Codec._scan_mixed, "crc(buffer[position:end])", "crc(buffer[data_start:end])"),
            edit(Codec._scan_run, "crc(view[start :", "crc(view[start + width :"),
        ),
        kills=(Seed(profile="crash-loop", seed=1, breaks=("S14",)),),
        caches=((Codec.__module__, "codec_of"),),
    ),
    Mutant(
        name="completions out of order",
        breaks="data written during a sync counts as durable after it",
        edits=(
            edit(Log.sync_written, "self._durable = target", "self._durable = self._append_position.next_sequence"),
        ),
        kills=(Scenario(entry_is_appended_while_a_sync_ends, ("S14",)),),
    ),
    Mutant(
        name="stops at the first bad entry in the middle",
        breaks="corruption in the last segment is treated as the end of the log",
        edits=(edit(torn_write.classify_bad_entry, "return Symptom.BAD_ENTRY", "return Symptom.FILE_ENDS"),),
        kills=(Scenario(bit_flips_in_the_middle_of_the_last_segment, ("S14",)),),
    ),
    Mutant(
        name="torn write not zeroed",
        breaks="data after a truncation point remains, and may be parsed as entries again",
        edits=(edit(cut_and_zero, "file.truncate(offset)", "pass"),),
        kills=(Scenario(crashes_leave_whole_entries_behind_a_torn_one, (CRASHES,)),),
    ),
    Mutant(
        name="maybe_promised dropped",
        breaks="a node whose log recovery cut forgets what it may have promised",
        edits=(edit(opening.Opened._record_truncation_bound, "promised > self.stored.maybe_promised", "False"),),
        kills=(Scenario(acknowledged_batch_loses_a_sector_like_a_torn_one, ("S4",)),),
    ),
    Mutant(
        name="segments released before the hard state is synced",
        breaks="the log is adapted to an installed snapshot without the marker that lets recovery finish it",
        edits=(edit(hard_state.changed, "installing=(meta.index, meta.term), ", "installing=None, "),),
        kills=(Scenario(crashes_come_inside_an_installation, (CRASHES,)),),
    ),
)
