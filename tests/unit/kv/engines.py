"""Runs tests of the store on both engines, without a node."""

from __future__ import annotations

import sys
import tempfile
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from unittest.mock import patch

import pytest

from replog.kv.disk import counts, database, table, transactions, versions
from replog.kv.disk.store import DiskKeyValueStore


@dataclass
class Record:
    """A `Checkpoint` whose record is its index."""

    index: int

    def encode(self):
        return b"%d" % self.index


def opened(directory, record=...):
    store = DiskKeyValueStore()
    found = store.open(str(directory))
    assert record is ... or found == record
    return store


def checkpoint(store):
    store.checkpoint(Record(store.applied_index))()


@contextmanager
def tiny_disk_steps():
    """A few keys then fill spans and buffers, and make a command run on a branch."""
    tiny = (
        (counts, "_SPAN_KEYS", 2),
        (database, "_BATCH_ROWS", 50),
        (table, "_MERGED_MAX", 4),
        (table, "_UNSORTED_MAX", 3),
        (transactions, "_LEASED_INLINE_MAX", 2),
        (versions, "STEP", 2),
        (versions, "_STEP_SECONDS", -1),
        (versions, "BUFFER_BYTES", 20_000),
        (versions, "_GARBAGE_BYTES_MIN", 20_000),
    )
    with ExitStack() as patches:
        for module, name, value in tiny:
            patches.enter_context(patch.object(module, name, value))
        yield


class _Flushing(DiskKeyValueStore):
    """Flushes before every third batch, so that reads meet both buffered and stored rows."""

    batches = 0

    def apply_batch(self, *arguments):
        self.batches += 1
        if self.batches % 3 == 0:
            checkpoint(self)
        return super().apply_batch(*arguments)


@pytest.fixture(autouse=True, params=["memory", pytest.param("disk", marks=pytest.mark.long)])
def on_both_engines(request, tmp_path):
    """Import this into a test module: its `KeyValueStore()` then makes a store of each engine."""
    stores = []

    def make():
        stores.append(_Flushing())
        stores[-1].open(tempfile.mkdtemp(dir=tmp_path))
        if len(stores) > 8:  # of an earlier example
            stores.pop(0).close()
        return stores[-1]

    with ExitStack() as stack:
        if request.param == "disk":
            stack.enter_context(patch.object(sys.modules[request.module.__name__], "KeyValueStore", make))
        yield
    for store in stores:
        store.close()
