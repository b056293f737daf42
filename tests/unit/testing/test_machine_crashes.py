"""`check_state_machine` crashes a state machine between the writes to its own storage."""

import json
from pathlib import Path

import pytest

from examples.sqlite_bank import Bank
from replog import BytesSnapshot, DiskStateMachine, StateMachine
from replog.testing import StateMachineFault, check_state_machine

QUICK = {"seeds": 0, "processes": False, "malformed": False}
NUMBERS = [b"1", b"2", b"bad", b"3"]
TRANSFERS = [b'[null, "ann", 9]', b'["ann", "bob", 4]', b'["bob", "cy", 5]', b'["bob", "cy", 1]']


class Sum(StateMachine):
    total = 0

    def apply(self, entry):
        self.total += int(entry.payload)
        return b"%d" % self.total

    def snapshot(self):
        return BytesSnapshot(b"%d" % self.total)

    def restore(self, source):
        self.total = int(source.read())


class Atomic(Sum):
    def __init__(self, disk=None):
        self.disk = {"total": 0, "index": 0} if disk is None else disk
        self.total = self.disk["total"]

    def apply(self, entry):
        result = super().apply(entry)
        self.store(entry.index)
        return result

    def store(self, index):
        self.disk.update(total=self.total, index=index)

    def durable_index(self):
        return self.disk["index"]


class StateFirst(Atomic):
    def store(self, index):
        self.disk["total"] = self.total
        self.disk["index"] = index


class IndexFirst(Atomic):
    def store(self, index):
        self.disk["index"] = index
        self.disk["total"] = self.total


def reopen(crashed):
    return type(crashed)(crashed.disk)


class OneFile(Sum, DiskStateMachine):
    def open(self, directory):
        self.path = Path(directory, "sum")
        self.total, record = json.loads(self.path.read_text()) if self.path.exists() else (0, "")
        return bytes.fromhex(record) or None

    def checkpoint(self, checkpoint):
        total = self.total
        return lambda: self.store(total, checkpoint.encode().hex())

    def store(self, total, record):
        self.path.with_suffix(".new").write_text(json.dumps([total, record]))
        self.path.with_suffix(".new").replace(self.path)


class FreezesLate(OneFile):
    def checkpoint(self, checkpoint):
        return lambda: self.store(self.total, checkpoint.encode().hex())


class TwoWrites(OneFile):
    def store(self, total, record):
        super().store(total, "")
        super().store(total, record)


def test_atomic_writes_pass():
    assert check_state_machine(Atomic, NUMBERS, reopen=reopen, **QUICK).crashes > 10
    assert check_state_machine(OneFile, NUMBERS, **QUICK).crashes > 10
    assert any("reopen" in note for note in check_state_machine(Atomic, NUMBERS, **QUICK).notes)


@pytest.mark.parametrize("machine", [StateFirst, IndexFirst, FreezesLate, TwoWrites])
def test_a_state_that_does_not_match_its_index_is_found(machine):
    with pytest.raises(
        StateMachineFault, match=r"durability: after a crash .*test_machine_crashes\.py:\d+|after the flush"
    ):
        check_state_machine(machine, NUMBERS, reopen=reopen, **QUICK)


@pytest.mark.parametrize("options", [QUICK, pytest.param({"seeds": 1}, marks=pytest.mark.long)])
def test_the_sqlite_example_passes(options):
    report = check_state_machine(Bank, TRANSFERS, queries=[b"bob"], **options)
    assert report.crashes
    assert report.raising
