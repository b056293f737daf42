"""Finding the intact entries of a corrupt segment, and proving which log they belong to."""

import pytest

from replog.storage.corruption.blocks import find_blocks
from replog.storage.corruption.lineage import LogLineage
from replog.storage.entry_frames import EntryFrameCodec
from replog.types import EntryId, EntryKind
from replog.wal.format import Codec, Stop
from replog.wal.options import ChecksumType, LengthEncoding
from replog.wal.recovery.decisions import Symptom
from replog.wal.recovery.torn_write import classify_bad_entry


def intact(data, codec):
    blocks = find_blocks(bytes(data), 0, 7, codec.codec, codec)
    return [index for block in blocks for index in range(block.first, block.last + 1)]


@pytest.mark.parametrize("encoding", ["uint16", "uint32", "uint64", "uvarint"])
@pytest.mark.parametrize("checksum", ["crc32", "crc64"])
def test_a_changed_byte_anywhere_costs_only_its_own_entry(encoding, checksum):
    codec = EntryFrameCodec(encoding, checksum)
    frames = codec.encode(7, 3, EntryKind.COMMAND, [b"a", b"b" * 100, b""])
    for offset in range(len(frames.buffer)):
        data = bytearray(frames.buffer + bytes(20))
        data[offset] ^= 0x81
        hit = 7 + sum(end <= offset for end in frames.ends)

        assert intact(data, codec) == [index for index in (7, 8, 9) if index != hit], offset


@pytest.mark.parametrize("offset", [0, 20], ids=["length", "head"])
def test_frames_inside_a_corrupt_command_are_not_taken_for_entries(offset):
    codec = EntryFrameCodec("uint32", "crc32")
    inner = codec.encode(8, 3, EntryKind.COMMAND, [b"not an entry"]).buffer
    frames = codec.encode(7, 3, EntryKind.COMMAND, [b"<" + inner + b">", b"real", b"real"])
    data = bytearray(frames.buffer)
    data[offset] ^= 1

    (block,) = find_blocks(bytes(data), 0, 7, codec.codec, codec)

    assert (block.first, block.last, block.start) == (8, 9, frames.ends[0])


def test_a_valid_frame_in_the_wrong_place_is_corrupt():
    codec = EntryFrameCodec("uint32", "crc32")
    frames = codec.encode(7, 3, EntryKind.COMMAND, [b"a", b"b", b"c", b"d"])
    size = frames.ends[0]
    data = bytearray(frames.buffer)
    data[2 * size : 3 * size] = data[:size]

    assert intact(data, codec) == [7, 8, 10]


def test_two_logs_are_equal_up_to_the_lower_entry_of_their_last_common_term():
    ours = LogLineage([EntryId(1, 2), EntryId(3, 5)])

    assert ours.shared_with([EntryId(1, 3), EntryId(2, 4), EntryId(3, 6), EntryId(4, 7)]) == (3, 5)
    assert ours.shared_with([EntryId(1, 3), EntryId(2, 9)]) == (1, 2)
    assert ours.shared_with([EntryId(2, 9)]) == (0, 0)
    assert ours.has(EntryId(3, 4))
    assert not ours.has(EntryId(1, 3))
    assert ours.allows(EntryId(2, 4))
    assert not ours.allows(EntryId(2, 5))


def test_a_flipped_high_bit_of_a_length_is_diagnosed_without_checksumming_the_whole_segment():
    codec, checked = Codec(LengthEncoding.UINT32, ChecksumType.CRC32, 1 << 26), []
    rest = bytearray(codec.encode_frame(b"x" * 100).ljust(1 << 20, b"\0"))
    rest[2] ^= 8
    crc = codec.crc
    codec.crc = lambda data, *seed: checked.append(len(data)) or crc(data, *seed)

    assert classify_bad_entry(codec, Stop.CHECKSUM, bytes(rest), 16, (8 << 16) + 108) is Symptom.LENGTH_CHANGED
    assert sum(checked) < len(rest)
