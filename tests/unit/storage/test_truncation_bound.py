"""Any intact entry after a zeroed sector may have been acknowledged, so the bound covers it."""

from itertools import count

import pytest

from replog import wal
from replog.codec import ENTRY_HEAD_BYTES
from replog.storage import truncation_bound
from replog.storage.entry_frames import EntryFrameCodec, find_entry
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.testing.mutants.planting import edit, edited
from replog.types import EntryKind
from replog.wal.format.header import Header, encode_header
from replog.wal.segment import segment_name


@pytest.mark.parametrize("encoding", wal.LengthEncoding)
@pytest.mark.parametrize("length", [100, 256], ids=["any length", "length begins with zero"])
@pytest.mark.parametrize("last_byte", [1, 0], ids=["any checksum", "checksum ends in zero"])
def test_the_last_intact_entry_is_found(encoding, length, last_byte):
    codec = EntryFrameCodec(encoding, "crc32")
    payloads = ((b"%d" % number).ljust(length - ENTRY_HEAD_BYTES) for number in count())
    buffers = (codec.encode(1, 1, EntryKind.COMMAND, [b"a", b"b" * 1200, each, each]).buffer for each in payloads)
    frames = next(each for each in buffers if each[-1] == last_byte)
    segment = encode_header(Header(encoding, wal.ChecksumType.CRC32, 1)) + frames + bytes(100)
    files = MemoryFileSystem({f"wal/{segment_name(1)}": segment[:512] + bytes(512) + segment[1024:]})

    assert truncation_bound.possible_end(files, "wal", wal.WalOptions()) == 4, "wrong bound"


@pytest.mark.parametrize(
    ("mutant", "length", "last_byte"),
    [
        (edit(find_entry, "position >= start", "position >= start and data[position]"), 256, 1),
        (edit(truncation_bound.possible_end, "rest + bytes(codec.check_bytes)", "rest"), 100, 0),
    ],
)
def test_a_search_that_skips_zeros_is_detected(mutant, length, last_byte):
    with edited(mutant), pytest.raises(AssertionError, match="wrong bound"):
        test_the_last_intact_entry_is_found(wal.LengthEncoding.UINT32, length, last_byte)
