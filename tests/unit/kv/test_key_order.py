"""The order of keys is a sorted set, whatever its blocks are."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.kv.commands import TO_THE_END, is_within
from replog.kv.versions import order
from replog.kv.versions.order import KeyOrder

keys = st.binary(min_size=1, max_size=2)
many = st.lists(keys, max_size=40)
steps = st.one_of(
    st.tuples(st.sampled_from(["add", "add", "discard", "take_these"]), many),
    st.tuples(st.just("take"), st.tuples(keys, st.one_of(keys, st.just(TO_THE_END)))),
)


@pytest.mark.long
@given(st.lists(steps, max_size=12), st.sampled_from([1, 3, 10]), keys, st.one_of(keys, st.just(TO_THE_END)))
def test_it_is_a_sorted_set(steps: list[tuple[str, list[bytes]]], block_keys: int, key: bytes, end: bytes) -> None:
    found, expected = KeyOrder(), set[bytes]()

    with patch.multiple(order, _BLOCK_KEYS=block_keys, _MANY=3, _FEW=4):
        for name, given_keys in steps:
            if name == "take":
                taken = {each for each in expected if is_within(each, *given_keys)}
                expected -= taken
                assert list(found.take(*given_keys).between(b"\0", TO_THE_END)) == sorted(taken)
            elif name == "take_these":
                taken = expected.intersection(given_keys)
                expected -= taken
                assert list(found.take_these(taken).between(b"\0", TO_THE_END)) == sorted(taken)
            else:
                getattr(found, name)(given_keys)
                expected = expected.union(given_keys) if name == "add" else expected.difference(given_keys)

            within = sorted(each for each in expected if is_within(each, key, end))
            assert list(found.between(b"", TO_THE_END)) == sorted(expected)
            assert list(found.between(key, end)) == within
            assert found.count(key, end) == len(within)
            assert len(found) == len(expected)
            assert all(found.blocks)
            assert max(map(len, found.blocks), default=0) <= 2 * block_keys


class Unread(set[bytes]):
    """Nobody may ask which keys it has."""

    def __contains__(self, key: object) -> bool:
        raise AssertionError("this takes half a second for a million keys")


def test_all_keys_are_taken_without_a_look_at_each_of_them() -> None:
    keys = [b"%05d" % number for number in range(5_000)]
    found = KeyOrder()
    found.add(keys)

    taken = found.take_these(Unread(keys))

    assert list(taken.between(b"", TO_THE_END)) == keys
    assert not len(found)
