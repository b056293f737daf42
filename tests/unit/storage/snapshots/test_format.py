"""The header and the names of snapshot files."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.errors import SnapshotCorrupt
from replog.storage.snapshots.format import (
    decode_header,
    encode_header,
    header_bytes,
    parse_part_name,
    parse_snapshot_name,
    part_name,
    snapshot_name,
)
from replog.types import INDEX_MAX, TERM_MAX, SnapshotMeta
from tests.unit.storage.snapshots.support import VOTERS, meta_of


@given(st.integers(1, INDEX_MAX), st.integers(0, TERM_MAX), st.integers(0, 2**63), st.integers(0, 2**32 - 1))
def test_a_header_says_what_was_put_in(index: int, term: int, size: int, checksum: int) -> None:
    meta = SnapshotMeta(index=index, term=term, membership=VOTERS, size_bytes=size)

    encoded = encode_header(meta, checksum)

    assert decode_header(encoded + b"body", "p") == (meta, checksum, len(encoded))
    assert len(encoded) == header_bytes(meta)
    assert parse_snapshot_name(snapshot_name(index, term)) == (index, term) == parse_part_name(part_name(index, term))


def test_every_flipped_bit_and_every_cut_of_a_header_is_refused() -> None:
    good = encode_header(meta_of(20, 1000), 12345)

    for position in range(len(good)):
        for bit in range(8):
            damaged = bytearray(good)
            damaged[position] ^= 1 << bit
            with pytest.raises(SnapshotCorrupt, match="some/path"):
                decode_header(bytes(damaged) + bytes(500), "some/path")
        with pytest.raises(SnapshotCorrupt):
            decode_header(good[:position], "some/path")


@given(st.binary(max_size=400))
def test_rubbish_is_no_header(data: bytes) -> None:
    with pytest.raises(SnapshotCorrupt):
        decode_header(data, "p")


@pytest.mark.parametrize(
    "name",
    [
        "x.snap",
        "../00000000000000000020-1.snap",
        "00000000000000000020-1.snap.tmp",
        "00000000000000000020-1.snap.damaged",
        "00000000000000000000-1.snap",
        "99999999999999999999-1.snap",
        "00000000000000000020-99999999999999999999.snap",
        "0000000000000000002-1.snap",
        "00000000000000000020-1.snap\n",
    ],
)
def test_other_names_are_no_snapshots(name: str) -> None:
    assert parse_snapshot_name(name) is None
