"""`check_state_machine` finds the mistakes of storage engines: in flushes, and with state files."""

import gc
import json
import shutil
import threading
from concurrent.futures import Future
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace

import pytest

from replog import BytesSnapshot, DiskStateMachine
from replog.statemachine import HasStateFiles, StateFile
from replog.testing import StateMachineFault, check_state_machine
from replog.testing.machines.storage import with_breakpoint
from tests.unit.testing.test_machine_crashes import QUICK, Sum

COMMANDS = [b"a", b"b", b"a", b"a"]


def check(machine, commands=COMMANDS, queries=(b"a", b"b")):
    return check_state_machine(machine, commands, queries=queries, **QUICK)


def encoded(state):
    return json.dumps(state, sort_keys=True).encode()


class Counters(DiskStateMachine):
    def open(self, directory):
        self.path, self.buffer, self.frozen = Path(directory, "state"), {}, {}
        record, self.stored = json.loads(self.path.read_text()) if self.path.exists() else ("", {})
        return bytes.fromhex(record) or None

    def state(self):
        frozen = self.frozen  # read first, since the flush empties it last
        return self.stored | frozen | self.buffer

    def get(self, key):
        return self.state().get(key, 0)

    def apply(self, entry):
        count = self.buffer[entry.payload.hex()] = self.get(entry.payload.hex()) + 1
        return b"%d" % count

    def query(self, request):
        return b"%d" % self.get(request.hex())

    def checkpoint(self, checkpoint):
        self.frozen, self.buffer = self.frozen | self.buffer, {}
        return lambda: self.flush(checkpoint, self.stored | self.frozen)

    def flush(self, checkpoint, state):
        self.path.with_suffix(".new").write_text(json.dumps([checkpoint.encode().hex(), state]))
        self.path.with_suffix(".new").replace(self.path)
        self.publish(state)

    def publish(self, state):
        self.stored = state
        self.frozen = {}

    def snapshot(self):
        return BytesSnapshot(encoded(self.state()))

    def restore(self, source):
        self.path.unlink(missing_ok=True)
        self.stored, self.buffer, self.frozen = json.load(source), {}, {}


class SkipsFrozen(Counters):
    def get(self, key):
        return (self.stored | self.buffer).get(key, 0)


class QuerySkipsFrozen(Counters):
    def query(self, request):
        return b"%d" % SkipsFrozen.get(self, request.hex())


class PrefersFrozen(Counters):
    def state(self):
        return self.stored | self.buffer | self.frozen


class ThawsEarly(Counters):
    def publish(self, state):
        self.frozen = {}
        self.stored = state


class ThawsEarlyAfterALoop(ThawsEarly):
    def publish(self, state):
        for _ in range(100):
            pass
        super().publish(state)


class ThawsUnderALock(ThawsEarly):
    def __init__(self):
        self.lock = threading.Lock()

    def publish(self, state):
        with self.lock:
            super().publish(state)

    def state(self):
        with self.lock:
            return super().state()


class ClearsBuffer(Counters):
    def publish(self, state):
        self.stored, self.frozen, self.buffer = state, {}, {}


class OverwritesFrozen(Counters):
    def checkpoint(self, checkpoint):
        self.frozen = {}
        return super().checkpoint(checkpoint)


class ThawsAfterAnError(Counters):
    def flush(self, checkpoint, state):
        try:
            super().flush(checkpoint, state)
        finally:
            self.frozen = {}


class SnapshotReadsLate(Counters):
    def snapshot(self):
        changes = self.frozen | self.buffer
        return SimpleNamespace(write=lambda sink: sink.write(encoded(self.stored | changes)))


class RestoreKeepsFrozen(Counters):
    def restore(self, source):
        frozen = self.frozen
        super().restore(source)
        self.frozen = frozen


class SlowQueries(Counters):
    answer = Counters.query

    def start_query(self, request):
        future = Future()
        future.set_result(self.answer(request))
        return future


class SlowQuerySkipsFrozen(SlowQueries):
    answer = QuerySkipsFrozen.query


@pytest.mark.parametrize(
    ("machine", "message"),
    [
        (QuerySkipsFrozen, r"had reached .*storage\.py:\d+: query b'a' returns b'0'"),
        (PrefersFrozen, "had reached"),
        (ThawsEarly, "had reached"),
        (ThawsEarlyAfterALoop, "had reached"),
        (ClearsBuffer, "after commands that ran"),
        (OverwritesFrozen, "was never called"),
        (ThawsAfterAnError, "raised an exception"),
        (SnapshotReadsLate, "written after later flushes"),
        (RestoreKeepsFrozen, "after restoring"),
        (SlowQuerySkipsFrozen, "start_query answers"),
    ],
)
def test_a_mistake_around_a_flush_is_found(machine, message, monkeypatch):
    monkeypatch.setattr("replog.testing.machines.flushes._PAUSE_SECONDS", 60)  # they have no locks
    with pytest.raises(StateMachineFault, match=f"^flush: .*{message}"):
        check(machine)


def test_a_command_that_misses_frozen_changes_is_found_without_queries():
    with pytest.raises(StateMachineFault, match=r"^flush: .*command 4, b'a', then has the result b'2', and b'3'"):
        check(SkipsFrozen, queries=())


class Blobs(Counters, HasStateFiles):
    """Keeps each counter in a file that is named after its key and value."""

    def open(self, directory):
        record = super().open(directory)
        self.files = self.listing(self.stored)
        return record

    def file(self, key, count):
        data, name = encoded([key, count]), self.name(key, count)
        return StateFile(
            name=name, path=f"{self.path}-{key}-{count}", size_bytes=len(data), sha256=sha256(data).digest()
        )

    def name(self, key, count):
        return f"{key}-{count}"

    def listing(self, state):
        return tuple(self.file(*each) for each in sorted(state.items()))

    def flush(self, checkpoint, state):
        for each in self.frozen.items():
            Path(self.file(*each).path).write_bytes(encoded(each))
        super().flush(checkpoint, state)
        self.files = self.listing(state)

    def restore(self, source):
        super().restore(source)
        self.buffer, self.files = dict(self.stored), ()

    def state_files(self):
        return self.files

    def snapshot_without_files(self):
        return BytesSnapshot(encoded(sorted(self.state())))

    def restore_with_files(self, source, files):
        self.path.unlink(missing_ok=True)
        found = dict(json.loads(Path(each.path).read_text()) for each in files)
        self.stored, self.buffer, self.frozen = {key: found[key] for key in json.load(source)}, {}, {}
        for file, each in zip(files, found.items(), strict=True):
            self.take(file.path, self.file(*each).path)

    take = staticmethod(shutil.move)


def listing_with(**wrong):
    class Mislisted(Blobs):
        def state_files(self):
            return [replace(each, **wrong) for each in self.files]

    return Mislisted


class ReusesNames(Blobs):
    def name(self, key, count):
        return key


class ReusesPaths(Blobs):
    def file(self, key, count):
        return replace(super().file(key, count), path=f"{self.path}-{key}")


class HasLocalNames(Blobs):
    def name(self, key, count):
        return f"{self.path.parent.name}-{key}-{count}"


class ForgetsTheList(Blobs):
    def open(self, directory):
        self.files = ()
        return Counters.open(self, directory)


class ListsEarly(Blobs):
    def state_files(self):
        return self.listing(self.state())


class DeletesEarly(Blobs):
    def apply(self, entry):
        Path(self.file(entry.payload.hex(), self.get(entry.payload.hex())).path).unlink(missing_ok=True)
        return super().apply(entry)


class LeavesFilesBehind(Blobs):
    def take(self, source, target):
        pass


class OmitsFrozenKeys(Blobs):
    def snapshot_without_files(self):
        return BytesSnapshot(encoded(sorted(self.stored)))


class KeepsOldValues(Blobs):
    def restore_with_files(self, source, files):
        old = self.stored
        super().restore_with_files(source, files)
        self.stored |= old


class IgnoresOffsets(Blobs):
    def read_state_file(self, name, offset, size_bytes):
        return super().read_state_file(name, 0, size_bytes)


class SuspectsEverything(Blobs):
    corrupt_files = Blobs.state_files


@pytest.mark.parametrize(
    ("machine", "message"),
    [
        (listing_with(sha256=bytes(32)), "does not match its sha256"),
        (listing_with(sha256="0" * 64), "must be the 32 bytes"),
        (listing_with(size_bytes=99), "size_bytes is 99"),
        (ReusesNames, "other contents than before"),
        (ReusesPaths, "has overwritten"),
        (HasLocalNames, "at other times cannot supply"),
        (ForgetsTheList, "`open` must load the list"),
        (ListsEarly, "before the flush .* cannot be read"),
        (DeletesEarly, "before the flush .* cannot be read"),
        (LeavesFilesBehind, "after restore_with_files .* cannot be read"),
        (OmitsFrozenKeys, "after restore_with_files .* with 0 commands"),
        (KeepsOldValues, "after restore_with_files .* with 1 commands"),
        (IgnoresOffsets, "cannot supply"),
        (SuspectsEverything, "corrupt_files reports"),
    ],
)
def test_a_mistake_with_state_files_is_found(machine, message):
    with pytest.raises(StateMachineFault, match=f"^files: .*{message}"):
        check(machine, [b"a", b"a"])


@pytest.mark.parametrize(
    "machine", [Counters, ThawsUnderALock, SlowQueries, pytest.param(Blobs, marks=pytest.mark.long)]
)
def test_a_correct_machine_passes(machine):
    report = check(machine)
    assert report.flushes > 10
    assert "transfers of files" not in report.describe()


def test_files_without_hashes_are_noted():
    assert "transfers of files were not checked" in check(listing_with(sha256=b""), [b"a"]).describe()


@pytest.mark.parametrize("seeds", [0, pytest.param(3, marks=pytest.mark.long)])
def test_few_snapshots_are_open_at_once_and_all_are_released(seeds):
    readers = []

    class FewReaders(Sum):
        def snapshot(self):
            assert readers.count(self) < 8
            readers.append(self)
            view = super().snapshot()
            return SimpleNamespace(write=lambda sink: (readers.remove(self), view.write(sink)))

    check_state_machine(FewReaders, [b"1"] * 30, **QUICK | {"seeds": seeds})
    assert readers == []


def test_no_breakpoint_falls_into_a_garbage_collection():
    places = []
    gc.callbacks.append(callback := lambda *_: None)
    try:
        with_breakpoint(lambda: json.loads(str([[]] * 100_000)), 1, places.append)
    finally:
        gc.callbacks.remove(callback)

    assert places == []
    assert gc.isenabled()
