"""Crash the storage between any two operations on its disk.

What comes back is the old state or the new one, and nothing acknowledged is missing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pytest

from replog.errors import ReplogError
from replog.filesystem import FileSystem
from replog.storage.changes import LogWrite
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.types import HardState
from tests.machinery.disks.enumerator import Image, Mark, enumerate_crashes
from tests.machinery.disks.storage_samples import frames_of, payload_of, read_all
from tests.machinery.disks.storage_script import INCARNATION, observe, open_storage, states
from tests.support.sweeps import sweep
from tests.unit.storage.support import SCRIPTS


def check(image: Image, marks: Sequence[object]) -> bool:
    files = image.open()
    try:
        storage = open_storage(files)
    except ReplogError:
        return False
    seen = observe(storage, *states(marks))
    # It goes on from here, and the next run sees the same.
    term = storage.recovered.hard_state.term + 1
    first = storage.last_index + 1
    storage.persist(LogWrite(hard_state=HardState(term=term), frames=(frames_of(first, 3, term),)))
    storage.close()
    storage = open_storage(files)
    assert storage.recovered.hard_state.term == term
    assert storage.recovered.incarnation == INCARNATION
    entries = read_all(storage, bytes_max=1 << 20)
    assert entries[-3:] == [(index, term, payload_of(index, term)) for index in range(first, first + 3)]
    assert (storage.first_index, len(entries)) == (seen, storage.last_index - seen + 1)
    storage.close()
    return True


@pytest.mark.long
@pytest.mark.parametrize("run", sweep(SCRIPTS, always=SCRIPTS[:2]), ids=[run.__name__ for run in SCRIPTS])
def test_every_crash_leaves_the_old_state_or_the_new_one(run: Callable[[FileSystem, Mark], None]) -> None:
    coverage = enumerate_crashes(run, check, base=MemoryFileSystem(directories=["data"]), random_per_prefix=6, seed=5)

    assert coverage.opened > 140
