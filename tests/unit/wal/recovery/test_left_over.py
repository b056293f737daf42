"""A log that the Go library has continued behind a torn entry.

It opens without losing an entry, and no damage passes for it.
"""

from __future__ import annotations

import random
import re
from itertools import product

import pytest

from replog import wal
from replog.errors import WalCorrupt
from replog.storage.corruption.offline_repair import plan_repair, repair
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.wal import ChecksumType, LengthEncoding, WalOptions
from tests.support.sweeps import sweep
from tests.unit.wal.support import SMALL, WatchedFileSystem, all_of, codec, flipped, path, segment

SETTINGS = list(product(LengthEncoding, ChecksumType))
TEXT = b"".join(b"line %d of what was torn\n" % number for number in range(60))
OLD = [b"old %d" % number for number in range(10)]


def continued(of: wal.Codec, torn: bytes, kept: int, new: list[bytes], zeros: int) -> bytes:
    """Only `kept` bytes of the last entry came to the disk, and new entries over them."""
    start = segment(0, OLD, of=of)
    content = bytearray(start + of.encode_frame(torn)[:kept] + bytes(zeros))
    written = of.encode_frames(new)[0]
    content[len(start) : len(start) + len(written)] = written
    return bytes(content)


def opens(content: bytes, expected: list[bytes], options: WalOptions = SMALL) -> bool:
    """Whether the log opens.

    Then it has exactly these entries, and every other byte is in a file of its own. If it is
    refused, it is untouched.
    """
    files = MemoryFileSystem({path(0): content})
    try:
        log = wal.open("log", options, sync=wal.NoSync(), fs=files)
    except WalCorrupt:
        assert files.files() == {path(0): content}
        return False
    with log:
        assert all_of(log) == expected
        behind = content[log.end_offset :].rstrip(b"\0")
        if log.recovery.kept_as is not None:
            assert files.files()[log.recovery.kept_as] == behind
        log.append(b"it goes on")
    with wal.open("log", options, sync=wal.NoSync(), fs=files) as log:
        assert log.recovery.is_clean
        assert all_of(log) == [*expected, b"it goes on"]
    return True


@pytest.mark.long
@pytest.mark.parametrize(("encoding", "checksum"), sweep(SETTINGS, always=SETTINGS[::3]))
@pytest.mark.parametrize("zeros", [0, 5000])
def test_what_the_go_library_left_of_a_torn_entry_is_put_aside(
    encoding: LengthEncoding, checksum: ChecksumType, zeros: int
) -> None:
    of = codec(encoding, checksum)
    refused = 0
    for size in range(200):
        new = [b"n" * size, b"new"]
        refused += not opens(continued(of, TEXT, 1200, new, zeros), OLD + new)

    # Text may look like a length by chance. With uvarint nearly each byte does, and is believed
    # where it leads into the next sector.
    assert refused <= (80 if encoding is LengthEncoding.UVARINT else 6)


def is_put_aside(content: bytes) -> bool:
    try:
        with wal.open("log", SMALL, sync=wal.NoSync(), fs=MemoryFileSystem({path(0): content})) as log:
            return log.recovery.kept_as is not None
    except WalCorrupt:
        return False


@pytest.mark.long
@pytest.mark.parametrize(("encoding", "checksum"), sweep(SETTINGS, always=SETTINGS[::3]))
def test_no_entry_that_was_damaged_at_the_end_of_the_log_passes_for_left_over_bytes(
    encoding: LengthEncoding, checksum: ChecksumType
) -> None:
    """One to four bytes anywhere; or many, but not over a whole length and what follows.

    Or a whole sector.
    """
    of = codec(encoding, checksum)
    chance = random.Random(5)
    datas = [*OLD, chance.randbytes(700), b"last but one", TEXT[:600]]
    whole = segment(0, datas, of=of)
    frames = [len(segment(0, datas[:count], of=of)) for count in range(len(datas))]

    for start in range(frames[0], len(whole)):
        count = chance.randrange(1, 5) if start in frames else chance.randrange(1, 40)
        if any(start <= frame < start + count for frame in frames) and start not in frames:
            count = 1
        damaged = bytearray(whole + bytes(2000))
        damaged[start : start + count] = bytes(byte ^ chance.randrange(1, 256) for byte in whole[start : start + count])
        assert not is_put_aside(bytes(damaged)), (start, count)
    for sector in range(1, len(whole) // 512 + 1):
        damaged = bytearray(whole + bytes(2000))
        damaged[sector * 512 : sector * 512 + 512] = chance.randbytes(512)
        assert not is_put_aside(bytes(damaged)), sector


def test_a_length_with_several_wrong_bytes_is_no_torn_write() -> None:
    """It reaches into the zeros behind the log, as if the end of the entry had never come."""
    of = codec()
    start = segment(0, OLD)
    for following in ([], [b"acknowledged"] * 5):
        content = bytearray(start + of.encode_frames([b"entry" * 20, *following])[0] + bytes(100_000))
        content[len(start) : len(start) + 2] = b"\x12\x77"

        assert not opens(bytes(content), [])

    content[len(start) : len(start) + 10] = b"\x12\x77\0\0 wrong"
    assert not opens(bytes(content), []), "good entries stand inside of it"


def test_where_only_replog_writes_nothing_is_left_over() -> None:
    content = continued(codec(), TEXT, 1200, [b"new"], 100)

    assert opens(content, [*OLD, b"new"])
    assert not opens(content, [], WalOptions(sole_writer=True, prepare_next=False))


def test_every_file_that_the_go_library_takes_for_a_segment_is_one() -> None:
    """It takes 20 digits and .wal anywhere in a name, and one such name too many stops it."""
    files = WatchedFileSystem(MemoryFileSystem({path(0): continued(codec(), TEXT, 1200, [b"new"], 100)}))
    with wal.open("log", WalOptions(segment_bytes_max=65536), sync=wal.NoSync(), fs=files) as log:
        for _ in range(500):
            log.append(bytes(200))
        log.reset(5000)
    damaged = flipped(segment(5000, [b"entry"]), 20) + b"more"
    repaired = WatchedFileSystem(MemoryFileSystem({path(5000): damaged, path(5001): segment(5001, [b"entry"])}))
    repair(repaired, plan_repair(repaired, wal.inspect(repaired, "log", SMALL)), SMALL)

    names = {
        name.removeprefix("log/") for fs in (files, repaired) for call, name in fs.calls if call in ("create", "rename")
    }

    assert {re.sub("[0-9]+", "N", name) for name in names} >= {
        "new-N.tmp",
        "prepared.tmp",
        "reset-N",
        "broken-N",
        "broken-N.tmp",
        "N.wal",
    }
    assert {name for name in names if re.search(r"\d{20}\.wal", name)} == {
        name for name in names if re.fullmatch(r"\d{20}\.wal", name)
    }
