"""Any intact entry after a zeroed sector may have been acknowledged, so the bound covers it."""

from itertools import count

import pytest

from replog import wal
from replog.config import MIB
from replog.storage import truncation_bound
from replog.storage.codec import ENTRY_HEAD_BYTES
from replog.storage.entry_frames import EntryFrameCodec, find_entry
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.types import EntryKind
from replog.wal.format.header import Header, encode_header
from replog.wal.segment import segment_name
from tests.machinery.mutants.planting import edit, edited


@pytest.mark.parametrize("encoding", wal.LengthEncoding)
@pytest.mark.parametrize("length", [100, 256], ids=["any length", "length begins with zero"])
@pytest.mark.parametrize("last_byte", [1, 0], ids=["any checksum", "checksum ends in zero"])
def test_the_last_intact_entry_is_found(encoding, length, last_byte):
    codec = EntryFrameCodec(encoding, "crc32")
    payloads = ((b"%d" % number).ljust(length - ENTRY_HEAD_BYTES) for number in count())
    buffers = (codec.encode(1, 1, EntryKind.COMMAND, [b"a" * 600, b"b" * 600, each, each]).buffer for each in payloads)
    frames = next(each for each in buffers if each[-1] == last_byte)
    segment = encode_header(Header(encoding, wal.ChecksumType.CRC32, 1)) + frames + bytes(100)
    files = MemoryFileSystem({f"wal/{segment_name(1)}": segment[:512] + bytes(512) + segment[1024:]})

    assert truncation_bound.possible_end(files, "wal", wal.WalOptions()) == 4, "wrong bound"


def bound_with_zeros(sizes, *holes):
    frames = EntryFrameCodec("uint32", "crc32").encode(1, 1, EntryKind.COMMAND, [b"x" * size for size in sizes])
    segment = bytearray(encode_header(Header(wal.LengthEncoding.UINT32, wal.ChecksumType.CRC32, 1)) + frames.buffer)
    for start, stop in holes:
        segment[start:stop] = bytes(stop - start)
    files = MemoryFileSystem({f"wal/{segment_name(1)}": bytes(segment)})
    return truncation_bound.possible_end(files, "wal", wal.WalOptions())


@pytest.mark.parametrize(
    ("sizes", "start", "stop"),
    [([1, 2 * MIB, 1, 1], MIB + 512, MIB + 1024), ([1, 2 * MIB], MIB + 512, MIB + 1024), ([975] * 1030, 512, MIB)],
    ids=["late in a large entry", "late in the last entry", "a long hole"],
)
def test_the_whole_tail_is_searched(sizes, start, stop):
    assert bound_with_zeros(sizes, (start, stop)) == len(sizes)


def test_a_long_hole_before_the_end_of_the_last_entry_counts_by_its_size():
    assert bound_with_zeros([975] * 1030, (512, 1030 * 1024)) >= 1030


def sectors(*offsets):
    return [(offset, offset + 512) for offset in offsets]


@pytest.mark.parametrize(
    ("sizes", "holes", "bound"),
    [
        pytest.param([1, 1024, 1024], sectors(1024), 3, id="one sector of two entries"),
        pytest.param([1, 2 * MIB, 2 * MIB], sectors(MIB + 512, 3 * MIB), 3, id="two large torn entries"),
        pytest.param([1, 2048, 1, 2048], sectors(512, 3072), 4, id="an intact entry between"),
        pytest.param([1, 2048, 3 * MIB], [*sectors(512), (2 * MIB, 4 * MIB)], 2, id="a prefix was never synced"),
        pytest.param([446, 2048], [(511, 512)], 2, id="a length without its low byte"),
        pytest.param([446, 2048], sectors(512), 2, id="a length without its high bytes"),
    ],
)
def test_invalid_entries_are_counted_by_their_lengths(sizes, holes, bound):
    assert bound_with_zeros(sizes, *holes) == bound


def test_entries_that_one_sector_hides_between_two_large_ones_are_covered():
    size = MIB * 3 // 4
    assert bound_with_zeros([1, size, 1, 1, size], *sectors(size)) >= 5


def test_a_tail_above_the_limit_of_one_read_is_covered(monkeypatch):
    """Linux returns at most 2 GiB, and a segment can be larger."""
    file = type(MemoryFileSystem({"wal/any": b""}).open("wal/any"))
    pread = file.pread
    monkeypatch.setattr(file, "pread", lambda self, size, offset: pread(self, min(size, MIB), offset))

    assert bound_with_zeros([975] * 2000, *sectors(512)) == 2000


@pytest.mark.parametrize(
    ("mutant", "length", "last_byte"),
    [
        (edit(find_entry, "position >= start", "position >= start and data[position]"), 256, 1),
        (edit(truncation_bound.last_in_tail, "rest + bytes(codec.check_bytes)", "rest"), 100, 0),
    ],
)
def test_a_search_that_skips_zeros_is_detected(mutant, length, last_byte):
    with edited(mutant), pytest.raises(AssertionError, match="wrong bound"):
        test_the_last_intact_entry_is_found(wal.LengthEncoding.UINT32, length, last_byte)
