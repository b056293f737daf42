"""A last segment that has shrunk is told from a torn write, whatever the settings were."""

from __future__ import annotations

import copy
import subprocess
import sys
import zlib
from dataclasses import replace
from random import Random

import pytest

from replog.errors import CommittedEntriesLost, DiskFull, ReplogError
from replog.storage import extent
from replog.storage.changes import LogWrite
from replog.storage.data_directory import DiskStorage
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.testing.disks.virtual import VirtualDisk
from replog.types import HardState
from replog.wal.format import FRAME_OVERHEAD_BYTES_MAX
from replog.wal.segment_set import Frames
from tests.compat.releases import extract
from tests.machinery.disks import storage_script
from tests.machinery.disks.enumerator import CrashFault, enumerate_crashes
from tests.machinery.disks.storage_samples import CLUSTER, CODEC, NODE, frames_of
from tests.machinery.disks.storage_script import StorageScript, observe, open_storage, states
from tests.machinery.mutants import Edit, Mutant, planted
from tests.support.sweeps import sweep
from tests.unit.storage.support import SCRIPTS, changed, conflicts, nothing, refused_unchanged, segments

PREALLOCATING = replace(NODE, preallocate=True)
PATH = "data/extent"
FIXTURE = bytes.fromhex("5250455801000000010000000000000000000000010000000000000000100000000000009daf889f")


@pytest.fixture(autouse=True)
def preallocating(monkeypatch):
    monkeypatch.setattr(storage_script, "NODE", PREALLOCATING)


def crashed(script):
    return MemoryFileSystem(script.files.files(), script.files.directories)


def written(*counts):
    script = StorageScript(MemoryFileSystem(directories=["data"]), nothing)
    script.elect(1)
    for count in counts:
        script.append(count, 1)
    return script


def cut(files, size):
    path = segments(files)[-1]
    return changed(files, path, None if size is None else files.files()[path][:size])


def end_of(files):
    return len(files.files()[segments(files)[-1]].rstrip(b"\0"))


def in_the_first_segment():
    return written(3)


def after_a_rollover():
    return written(48, 2)


def after_a_restart():
    script = written(3)
    return StorageScript(crashed(script), nothing, script.state)


def with_a_short_segment(files, mark):
    """A recovery leaves one, as do a full disk and a crash during a rollover."""
    script = StorageScript(files, mark)
    script.elect(1)
    script.append(3, 1)
    script.storage.close()
    files.open(segments(files)[-1], writable=True).truncate(16 + frames_of(1, 3).size_bytes)
    return script


def start_node(files, **options):
    options = {"repair": True, "draw_run_key": int, "prepare_segments": False} | options
    return DiskStorage.open("data", CLUSTER, PREALLOCATING, files, **options)


def regrowing_a_short_segment(files, mark):
    script = with_a_short_segment(files, mark)
    script.storage = start_node(files)
    script.append(2, 1)
    return script


def after_a_restart_with_a_short_segment():
    return regrowing_a_short_segment(MemoryFileSystem(directories=["data"]), nothing)


def after_a_conflict_at_the_start_of_a_segment():
    script = written(48, 2)
    script.conflict(47, 3, 2)
    return script


def after_an_installation():
    script = written(3)
    script.install(300, 2, HardState(term=2))
    script.append(3, 2)
    return script


@pytest.mark.parametrize(
    "history",
    [
        in_the_first_segment,
        after_a_rollover,
        after_a_restart,
        after_a_restart_with_a_short_segment,
        after_a_conflict_at_the_start_of_a_segment,
        after_an_installation,
    ],
)
def test_a_cut_anywhere_in_the_entries_is_refused(history):
    files = crashed(history())

    for size in (None, *range(end_of(files) + 1)):
        message = refused_unchanged(CommittedEntriesLost, cut(files, size))
        assert "the last segment" in message
        assert "and any later ones, which may have been acknowledged" in message


def test_a_cut_in_the_unused_space_loses_nothing():
    files = crashed(written(3))

    assert open_storage(cut(files, end_of(files) + 4 + FRAME_OVERHEAD_BYTES_MAX)).last_index == 3


@pytest.mark.parametrize(("free_bytes", "is_node"), [(6000, True), (1 << 30, False)])
def test_a_short_segment_stays_short_on_a_nearly_full_disk_or_for_an_offline_tool(free_bytes, is_node):
    disk = VirtualDisk(Random(1))
    with_a_short_segment(disk, nothing)
    disk.free_bytes = free_bytes

    assert start_node(disk, repair=is_node).last_index == 3
    assert disk.size(segments(disk)[-1]) == 16 + frames_of(1, 3).size_bytes


SETTINGS = [{"preallocate": False}, {"segment_bytes_max": 8192}]


@pytest.mark.parametrize("settings", SETTINGS, ids=str)
def test_the_settings_of_the_next_run_do_not_hide_it(monkeypatch, settings):
    files = crashed(written(3))
    monkeypatch.setattr(storage_script, "NODE", replace(PREALLOCATING, **settings))

    refused_unchanged(CommittedEntriesLost, cut(files, 100))


def test_it_is_not_forgotten_if_the_segment_shrinks_while_the_node_runs():
    script = written(3)
    script.files.open(segments(script.files)[-1], writable=True).truncate(16)
    script.elect(2)

    refused_unchanged(CommittedEntriesLost, crashed(script))


def test_a_clean_shutdown_leaves_no_file():
    script = written(3)
    script.storage.close()

    assert PATH not in script.files.files()


# -- no crash is taken for it --


def check(image, marks):
    files = image.open()
    try:
        storage = open_storage(files)
    except ReplogError:
        return False
    observe(storage, *states(marks))
    return True


def changing_settings(files, mark):
    """Each run ends with a crash, and the next one rolls over with other settings."""
    script = StorageScript(files, mark)
    script.elect(1)
    script.append(20, 1)
    for settings in ({"segment_bytes_max": 6000}, {}, {"preallocate": False}, {}):
        files.locks.clear()
        node = replace(PREALLOCATING, **settings)
        script.storage = DiskStorage.open("data", CLUSTER, node, files, draw_run_key=int, prepare_segments=False)
        script.append(33, 1)


def changing_the_checksum(files, mark):
    """The first append seals a segment that is not full."""
    script = StorageScript(files, mark)
    script.elect(1)
    script.append(3, 1)
    script.storage.close()
    other = replace(CLUSTER, checksum_type="crc64")
    storage = DiskStorage.open("data", other, PREALLOCATING, files, draw_run_key=int, prepare_segments=False)
    frames = storage._codec.from_wal(Frames(4, frames_of(4, 1).buffer, frames_of(4, 1).ends, CODEC.codec))
    script.step(script.state.with_entries(4, 1, 1), lambda: storage.persist(LogWrite(frames=(frames,))))


def recovering_from_a_torn_write(files, mark):
    script = StorageScript(files, mark)
    script.elect(1)
    script.append(3, 1)
    files.open(segments(files)[-1], writable=True).pwrite(frames_of(4, 1).buffer[:30], 16 + frames_of(1, 3).size_bytes)
    files.locks.clear()
    open_storage(files)


def crash_everywhere(run):
    enumerate_crashes(run, check, base=MemoryFileSystem(directories=["data"]))


RUNS = [changing_the_checksum, recovering_from_a_torn_write, changing_settings, regrowing_a_short_segment, *SCRIPTS]


@pytest.mark.slow
@pytest.mark.parametrize("run", sweep(RUNS, always=RUNS[:4]))
def test_no_crash_is_taken_for_a_shrunken_segment(run):
    crash_everywhere(run)


def resetting_to_an_earlier_segment(files, mark):
    script = StorageScript(files, mark)
    script.elect(1)
    script.append(50, 1)
    script.install(20, 2, HardState(term=2))


MUTANTS = {
    changing_the_checksum: Edit("replog.wal.log", "Log._roll", "self._on_shrink()", "pass"),
    conflicts: Edit("replog.wal.log", "Log.truncate_behind", "self._on_shrink()", "pass"),
    resetting_to_an_earlier_segment: Edit("replog.wal.log", "Log.reset", "self._on_shrink()", "pass"),
    recovering_from_a_torn_write: Edit("replog.wal.opening", "_recover", "on_shrink()", "pass"),
    changing_settings: Edit(extent.__name__, "ExtentFile.record", "log.options.segment_bytes_max", "1 << 62"),
}


@pytest.mark.slow
@pytest.mark.parametrize("run", sweep(MUTANTS))
def test_a_record_that_outlives_its_truth_is_found(run):
    crash_everywhere(run)
    with planted(Mutant(name="", breaks="", edits=(MUTANTS[run],), kills=())), pytest.raises(CrashFault):
        crash_everywhere(run)


@pytest.mark.parametrize("free_bytes", range(0, 9000, 1500))
def test_a_power_cut_on_a_full_disk_is_not_taken_for_it(free_bytes):
    disk = VirtualDisk(Random(free_bytes))
    storage = open_storage(disk)
    storage.persist(LogWrite(hard_state=HardState(term=1)))
    disk.free_bytes = free_bytes
    for _ in range(30):
        write = LogWrite(frames=(frames_of((durable := storage.last_index) + 1, 7),))
        try:
            storage.persist(write)
        except DiskFull:
            disk.free_bytes += 700
            storage.resume(write)  # it continues without preallocation
        image = copy.deepcopy(disk)
        image.power_cut()
        assert open_storage(image).last_index >= durable


# -- the format --


def test_the_file_of_version_1_is_read_and_written():
    assert crashed(written(3)).files()[PATH] == FIXTURE
    assert extent.load(MemoryFileSystem({PATH: FIXTURE}, ["data"]), "data") == ((1, 0), 1, 4096)


def test_a_corrupt_or_newer_file_is_ignored():
    newer = FIXTURE[:4] + b"\2" + FIXTURE[5:-4]
    flipped = [FIXTURE[:at] + bytes([FIXTURE[at] ^ 1]) + FIXTURE[at + 1 :] for at in range(len(FIXTURE))]

    for data in (newer + zlib.crc32(newer).to_bytes(4, "little"), b"", FIXTURE[:-1], *flipped):
        assert extent.load(MemoryFileSystem({PATH: data}, ["data"]), "data") is None


OLD_RELEASE = """
import os, sys
from replog.storage.data_directory import DiskStorage
from replog.storage.interface import Write
from replog.config import ClusterConfig, NodeConfig
cluster = ClusterConfig(cluster_id="suite")
node = NodeConfig(node_id="n1", data_dir="data", segment_bytes_max=4096, preallocate=False)
DiskStorage.open(sys.argv[1], cluster, node).persist(Write(discard_from=2))  # it does not preallocate
os._exit(0)
"""


@pytest.mark.slow
def test_the_file_does_not_mislead_after_an_older_release_has_run(tmp_path):
    directory = tmp_path / "data"
    storage = DiskStorage.open(str(directory), CLUSTER, PREALLOCATING)
    storage.persist(LogWrite(hard_state=HardState(term=1), frames=(frames_of(1, 3),)))
    left_by_a_crash = (directory / "extent").read_bytes()
    storage.close()
    (directory / "extent").write_bytes(left_by_a_crash)
    (directory / "extent").chmod(0o600)

    release = extract("ef75da4a", tmp_path / "release")
    subprocess.run([sys.executable, "-c", OLD_RELEASE, str(directory)], cwd=release, check=True)

    assert (directory / "extent").read_bytes() == left_by_a_crash
    storage = DiskStorage.open(str(directory), CLUSTER, PREALLOCATING)
    storage.close()
    assert storage.last_index == 1
