"""The hard state's file: what was stored comes back whole, and anything else is refused by name."""

from __future__ import annotations

import shutil
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.errors import HardStateCorrupt
from replog.filesystem import OS_FILE_SYSTEM, file_number
from replog.storage import hard_state
from replog.storage.hard_state import StoredHardState
from replog.storage.process_runs import PeerRun, Run
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.types import INDEX_MAX, TERM_MAX, HardState

STATE = StoredHardState(
    cluster_id="replog",
    node_id="n1",
    incarnation=2**63 - 1,
    hard_state=HardState(term=7, vote="n2"),
    epoch=3,
    durable_index=120,
    maybe_promised=131,
    installing=(140, 6),
    copied_from=5,
    run=Run(3, (33, 22, 11)),
    met=(PeerRun("n2", 8, Run(2, (44,))), PeerRun("n3", 9, Run(1, (55,)))),
)
names = st.text("abcXYZ019._-", min_size=1, max_size=64)
keys = st.integers(0, 2**32 - 1)
indexes = st.integers(0, INDEX_MAX)
terms = st.integers(0, TERM_MAX)


@pytest.mark.long
@given(
    st.builds(
        StoredHardState,
        cluster_id=names,
        node_id=names,
        incarnation=st.integers(1, 2**63 - 1),
        hard_state=st.builds(HardState, term=terms, vote=st.none() | names),
        epoch=st.integers(0, 2**63),
        durable_index=indexes,
        maybe_promised=indexes,
        installing=st.none() | st.tuples(st.integers(1, INDEX_MAX), terms),
        copied_from=st.integers(0, 2**63 - 1),
        run=st.builds(Run, st.integers(0, 2**63), st.lists(keys, max_size=64).map(tuple)),
        met=st.lists(
            st.builds(PeerRun, names, st.integers(1, 2**63 - 1), st.builds(Run, st.integers(0, 2**63), st.tuples(keys)))
        ).map(tuple),
    )
)
def test_what_is_stored_is_loaded(state: StoredHardState) -> None:
    files = MemoryFileSystem(directories=["data"])

    hard_state.store(files, "data", state)

    assert hard_state.load(files, "data") == state
    assert files.list("data") == ["hard_state"]


def test_every_flipped_bit_and_every_cut_is_refused() -> None:
    good = hard_state.encode(STATE)

    for position in range(len(good)):
        for bit in range(8):
            damaged = bytearray(good)
            damaged[position] ^= 1 << bit
            with pytest.raises(HardStateCorrupt, match="some/path"):
                hard_state.decode(bytes(damaged), "some/path")
        with pytest.raises(HardStateCorrupt):
            hard_state.decode(good[:position], "some/path")
        with pytest.raises(HardStateCorrupt):
            hard_state.decode(good[:position] + bytes(len(good) - position), "some/path")
    with pytest.raises(HardStateCorrupt):
        hard_state.decode(good + b"x", "some/path")


@given(st.binary(max_size=2000))
def test_rubbish_is_refused(data: bytes) -> None:
    with pytest.raises(HardStateCorrupt):
        hard_state.decode(data, "some/path")


def test_a_missing_file_is_named() -> None:
    with pytest.raises(HardStateCorrupt, match="data/hard_state: missing"):
        hard_state.load(MemoryFileSystem(directories=["data"]), "data")


def test_a_left_over_temporary_file_is_no_obstacle() -> None:
    files = MemoryFileSystem({"data/hard_state.tmp": b"half"})

    hard_state.store(files, "data", STATE)

    assert hard_state.load(files, "data") == STATE


@pytest.mark.platform
def test_a_copied_file_is_known_as_one_until_it_is_stored_again(tmp_path: Path) -> None:
    (tmp_path / "first").mkdir()
    first, copy = str(tmp_path / "first"), str(tmp_path / "copy")
    hard_state.store(OS_FILE_SYSTEM, first, STATE)
    with closing(OS_FILE_SYSTEM.open(f"{first}/hard_state")) as file:
        if not file_number(file):
            pytest.skip("this filesystem counts no generations")
    shutil.copytree(first, copy)

    assert not hard_state.load(OS_FILE_SYSTEM, first).is_copy
    assert hard_state.load(OS_FILE_SYSTEM, copy).is_copy
    hard_state.store(OS_FILE_SYSTEM, copy, replace(hard_state.load(OS_FILE_SYSTEM, copy), maybe_promised=9))
    assert hard_state.load(OS_FILE_SYSTEM, copy).is_copy, "a start that was interrupted has decided nothing"

    hard_state.store(OS_FILE_SYSTEM, copy, STATE)
    assert not hard_state.load(OS_FILE_SYSTEM, copy).is_copy
