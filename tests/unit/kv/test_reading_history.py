"""What was written is read in parts, however many keys a single command has changed."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from replog.kv.commands import (
    TO_THE_END,
    Changed,
    Changes,
    Compact,
    Delete,
    Item,
    encode_command,
    encode_put,
    is_within,
)
from replog.kv.store import KeyValueStore
from replog.kv.versions.past import all_at
from replog.kv.versions.removal import LARGE_MIN
from replog.kv.watch import WatchHub, WatchQueue

from .engines import on_both_engines  # noqa: F401
from .operations import ends, keys, payloads
from .steps import tiny_steps

DELETE_ALL = encode_command(Delete(b"\0", TO_THE_END))


def pages(store: KeyValueStore, key: bytes, end: bytes, since: int) -> list[list[Item]]:
    """As a client reads them."""
    found, skipped = [], 0
    while since <= store.revision:
        changed = store.find(Changes(key, end, since, skipped)).result
        assert isinstance(changed, Changed)
        found.append(changed.items)
        since, skipped = changed.following, changed.skipped
    assert not skipped
    return found


@pytest.mark.long
@given(st.lists(payloads, max_size=14), keys, ends, st.integers(1, 8), st.integers(0, 5))
def test_parts_have_every_version_once_and_in_order(
    commands: list[bytes], key: bytes, end: bytes, since: int, more: int
) -> None:
    store = KeyValueStore()
    commands = [each for each in commands if not each.startswith(encode_command(Compact(1))[:3])]

    with tiny_steps():
        store.apply_batch(1, 1, 0, commands)
        for _ in range(more):
            store.versions.clean(0)
        found = pages(store, key, end, since)

    written = [version.item for version in store.versions.since(since, 1_000) if is_within(version.key, key, end)]
    assert [item for page in found for item in page] == written


@pytest.mark.long
@given(st.lists(payloads, max_size=14), st.integers(1, 10))
def test_all_keys_of_a_revision_are_read_in_parts(commands: list[bytes], revision: int) -> None:
    store = KeyValueStore()

    with tiny_steps():
        store.apply_batch(1, 1, 0, commands)
        parts = [*all_at(store.versions, revision)]

    newest = {each.key: each for each in store.versions.since(1, 1_000) if each.revision <= revision}
    expected = [each for _, each in sorted(newest.items()) if each.version]
    assert [version.item for part in parts for version in part] == [version.item for version in expected]
    assert max(map(len, parts)) <= 2 * len(store.versions.removals) + 4


def test_a_deletion_of_very_many_keys_is_read_in_parts_while_it_is_under_way() -> None:
    store = KeyValueStore()
    store.apply_batch(1, 1, 0, [encode_put(b"%06d" % number, b"") for number in range(LARGE_MIN)])
    store.apply_batch(LARGE_MIN + 1, 1, 0, [DELETE_ALL, encode_put(b"x", b"")])
    queue = WatchQueue(WatchHub(store))
    watch = queue.watch(b"\0", TO_THE_END, store.revision - 1)

    parts = []
    while queue.behind:
        parts.append([version.item for version in queue.catch_up(watch)])

    assert store.versions.removals or store.versions.read_cost > 1, "nobody has to wait for it"
    assert max(map(len, parts)) <= 2048
    read = [item for part in parts for item in part]
    assert [(item.key, item.version) for item in read] == [*((b"%06d" % n, 0) for n in range(LARGE_MIN)), (b"x", 1)]
    assert [item for page in pages(store, b"\0", TO_THE_END, store.revision - 1) for item in page] == read


@pytest.mark.long
@example([encode_put(b"a", b""), encode_command(Delete(b"a")), encode_put(b"b", b""), encode_put(b"c", b"")])
@given(st.lists(payloads, max_size=8))
def test_what_was_there_before_does_not_depend_on_how_far_a_deletion_is(commands: list[bytes]) -> None:
    """A key that was gone already is not deleted again."""
    one, other = KeyValueStore(), KeyValueStore()
    commands = [*commands, DELETE_ALL, encode_put(b"a", b"again")]

    with tiny_steps():
        one.apply_batch(1, 1, 0, commands)
        for index, command in enumerate(commands, 1):
            other.apply_batch(index, 1, 0, [command])
            while other.versions.removals:
                other.versions.clean(0)

    (made,), (expected,) = (store.versions.since(store.revision, 1) for store in (one, other))
    assert made.item == expected.item
    before, expected_before = made.previous, expected.previous
    assert (before and before.item) == (expected_before and expected_before.item)
