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


def indexes(pieces: list[EntryFrames] | None) -> list[tuple[int, int]]:
    assert pieces is not None
    return [(piece.first_index, piece.last_index) for piece in pieces]


def test_very_many_small_batches_leave_though_their_bytes_fit_but_only_when_they_are_on_disk() -> None:
    cache = EntryCache(2**40)
    for index in range(1, 2 * BATCHES_MAX):
        cache.append(frames(index, 1))

    cache.evict(10)
    assert (cache.first_index, cache.is_too_full()) == (11, True)
    cache.evict(2 * BATCHES_MAX)
    assert not cache.is_too_full()
    assert cache.pieces(BATCHES_MAX * 3 // 2, 2 * BATCHES_MAX - 1)


def test_a_range_inside_one_batch_is_cut_out_of_it() -> None:
    cache = EntryCache(1000)
    cache.append(frames(1, 10))

    pieces = cache.pieces(3, 5)

    assert indexes(pieces) == [(3, 5)]
    assert pieces is not None
    assert pieces[0].payloads == [b"3", b"4", b"5"]
    assert list(pieces[0].ends) == [10, 20, 30]


def test_a_range_over_batches_comes_in_pieces_cut_at_the_rims() -> None:
    cache = EntryCache(1000)
    cache.append(frames(1, 3))
    cache.append(frames(4, 3))
    cache.append(frames(7, 3))

    assert indexes(cache.pieces(2, 8)) == [(2, 3), (4, 6), (7, 8)]


def test_a_whole_batch_is_handed_out_as_it_is() -> None:
    cache = EntryCache(1000)
    batch = frames(1, 3)
    cache.append(batch)

    pieces = cache.pieces(1, 3)

    assert pieces is not None
    assert pieces[0] is batch


def test_what_is_no_longer_or_not_yet_held_is_not_answered() -> None:
    cache = EntryCache(10)
    cache.append(frames(5, 2))

    assert cache.pieces(4, 5) is None
    assert cache.pieces(6, 7) is None
    assert EntryCache(10).pieces(1, 1) is None


def test_truncation_cuts_a_batch_in_the_middle() -> None:
    cache = EntryCache(1000)
    cache.append(frames(1, 3))
    cache.append(frames(4, 3))

    cache.truncate_from(3)

    assert cache.first_index == 1
    assert cache.pieces(1, 2) is not None
    assert cache.pieces(1, 3) is None
    cache.append(frames(3, 1, term=2))
    assert indexes(cache.pieces(1, 3)) == [(1, 2), (3, 3)]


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
