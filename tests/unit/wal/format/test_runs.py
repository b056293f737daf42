"""A run of frames of one length is verified with a single checksum."""

from __future__ import annotations

from random import Random

import pytest

from replog.wal.format.codec import RUN_FRAMES_MIN, Stop, codec_of, is_intact_run
from replog.wal.options import ChecksumType, LengthEncoding


@pytest.mark.parametrize("checksum", ChecksumType)
@pytest.mark.parametrize("encoding", LengthEncoding)
def test_a_flipped_bit_anywhere_in_a_run_ends_the_scan_at_its_frame(encoding, checksum):
    codec, random = codec_of(encoding, checksum, 1024), Random(1)
    buffer, ends = codec.encode_frames([random.randbytes(5) for _ in range(RUN_FRAMES_MIN)])
    assert is_intact_run(codec, buffer, ends[0]), "the fast path would never be taken"

    for position in range(len(buffer)):
        corrupt, found = bytearray(buffer), []
        corrupt[position] ^= 1 << position % 8
        scan = codec.scan(bytes(corrupt), 0, len(buffer), found)

        assert scan.stop is not Stop.END
        assert found == [end for end in ends if end <= position]
