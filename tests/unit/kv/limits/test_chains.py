"""Python frees a chain of versions by recursion in C. So no long one may outlive its store."""

from __future__ import annotations

import io
from unittest.mock import patch

import pytest

from replog.kv.commands import Delete, Put
from replog.kv.store import KeyValueStore
from replog.kv.versions import versions
from replog.kv.versions.version import Version
from tests.unit.kv.limits.applying import apply


def length_of(version: Version | None) -> int:
    length = 0
    while version is not None:
        length, version = length + 1, version.previous
    return length


@pytest.mark.parametrize("is_restored", [True, False])
def test_versions_that_outlive_their_store_have_short_chains_and_know_what_was_before(is_restored: bool) -> None:
    store, empty, before, after = KeyValueStore(), io.BytesIO(), io.BytesIO(), io.BytesIO()
    store.snapshot().write(empty)
    for number in range(300):
        apply(store, Put(b"k", b"%d" % number), Delete(b"k"))
    queued, frozen = store.versions.since(1, 600), store.snapshot()
    frozen.write(before)

    if is_restored:
        store.restore(io.BytesIO(empty.getvalue()))
    else:
        del store

    assert max(map(length_of, queued)) < 200
    assert [each.previous.item for each in queued if each.previous] == [each.item for each in queued[:-1]]
    frozen.write(after)
    assert after.getvalue() == before.getvalue()


def test_chains_are_cut_at_the_end_of_the_program_when_modules_are_cleared() -> None:
    store = KeyValueStore()
    apply(store, *[Put(b"k", b"")] * 600)
    queued = store.versions.live(b"k")

    with patch.dict(vars(versions), clear=True):
        del store

    assert length_of(queued) < 200
