"""The record of outcomes."""

from random import Random

from replog.storage.outcomes import PARTS_MAX, Mark, OutcomesFile
from replog.testing.disks.virtual import VirtualDisk


def new_file():
    disk = VirtualDisk(Random(1))
    disk.make_dirs("data")
    return disk, OutcomesFile(disk, "data")


def test_recent_marks_are_dense_and_old_ones_sparse_in_a_file_of_bounded_size():
    disk, file = new_file()
    for index in range(1, 20_001):
        file.add(Mark(index, 1, index, b"tally"))
    indexes = [mark.index for mark in OutcomesFile(disk, "data").load()]
    assert indexes[-8:] == list(range(19_993, 20_001))
    assert indexes[0] < 5_000
    assert disk.size("data/outcomes") <= 65 * 128


def test_the_largest_mark_fits_and_outlives_plain_ones():
    _, file = new_file()
    most = 2**63 - 1
    large = Mark(most, most, most, bytes(24), most, {2**32 - 1 - each: 2**32 - 1 for each in range(PARTS_MAX)})
    file.add(large)
    for _ in range(100):
        file.add(Mark(most, most, most, bytes(24)))
    assert file.load() == [large]


def test_corruption_loses_one_mark_and_invents_none():
    disk, file = new_file()
    marks = [Mark(index, 1, index, b"tally") for index in (1, 2, 3)]
    for mark in marks:
        file.add(mark)
    for offset in range(disk.size("data/outcomes")):
        disk.flip_bits("data/outcomes", offset, 1)
        found = file.load()
        assert len(found) >= 2
        assert all(each in marks for each in found)
        disk.flip_bits("data/outcomes", offset, 1)
