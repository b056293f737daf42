"""The newest entries in memory."""

from __future__ import annotations

from replog.replica.log.entry_cache import BATCHES_MAX, EntryCache
from replog.types import EntryFrames, Origin


def frames(first: int, count: int, size: int = 10, term: int = 1) -> EntryFrames:
    payloads = [b"%d" % index for index in range(first, first + count)]
    return EntryFrames(
        first,
        ((first, term),),
        (Origin(first, 0, 0, 0),),
        b"\x01" * count,
        b"x" * size * count,
        [size * (n + 1) for n in range(count)],
        payloads,
    )


def test_very_many_small_batches_leave_though_their_bytes_fit_but_only_when_they_are_on_disk() -> None:
    cache = EntryCache(2**40)
    for index in range(1, 2 * BATCHES_MAX):
        cache.append(frames(index, 1))

    cache.evict(10)
    assert (cache.first_index, cache.is_too_full()) == (11, True)
    cache.evict(2 * BATCHES_MAX)
    assert not cache.is_too_full()
    assert cache.batch_with(BATCHES_MAX * 3 // 2)


def test_each_entry_is_found_in_its_batch() -> None:
    cache, first, second = EntryCache(1000), frames(5, 2), frames(7, 2)
    assert cache.batch_with(5) is None
    cache.append(first)
    cache.append(second)

    assert [cache.batch_with(index) for index in range(4, 10)] == [None, first, first, second, second, None]


def test_truncation_cuts_a_batch_in_the_middle() -> None:
    cache = EntryCache(1000)
    cache.append(frames(1, 3))
    cache.append(frames(4, 3))

    cache.truncate_from(3)

    assert cache.first_index == 1
    assert cache.batch_with(2).payloads == [b"1", b"2"]
    assert cache.batch_with(3) is None
    cache.append(frames(3, 1, term=2))
    assert cache.batch_with(3).terms == ((3, 2),)


def test_eviction_keeps_what_is_not_yet_on_disk_even_over_the_limit() -> None:
    cache = EntryCache(1_400)  # room for one of these batches
    cache.append(frames(1, 2))
    cache.append(frames(3, 2))
    cache.append(frames(5, 2))

    cache.evict(upto=3)

    assert cache.first_index == 3
    cache.evict(upto=6)
    assert cache.first_index == 5


def test_small_entries_count_with_what_python_needs_for_them() -> None:
    """A million lone commands would otherwise take a gigabyte of a cache of 64 MiB."""
    cache = EntryCache(100_000)
    for index in range(1, 1_001):
        cache.append(frames(index, 1))

    cache.evict(upto=1_000)

    assert cache.first_index is not None
    assert cache.first_index > 900


def test_a_full_cache_drops_many_small_batches_at_once() -> None:
    cache = EntryCache(1_000_000)
    evictions = 0
    for index in range(1, 10_001):
        cache.append(frames(index, 1))
        before = cache.first_index
        cache.evict(index)
        evictions += cache.first_index != before
        assert cache.size_bytes <= cache.bytes_max

    assert 100 < evictions < 200, "each moves all that stay"
