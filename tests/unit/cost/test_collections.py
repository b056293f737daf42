"""The shortcuts that keep the collections and locks cheap do not change their results."""

from __future__ import annotations

import random
from unittest.mock import patch

from replog.objects import Set
from replog.objects.recipes import collections
from replog.objects.recipes.locks import Locks
from replog.objects.replicated import set_state


class CountingDict(dict):
    iterations = 0

    def __iter__(self):
        self.iterations += 1
        return super().__iter__()


def test_draining_a_set_does_not_search_for_its_first_item_each_time():
    items = Set[int]()
    items.data = data = CountingDict.fromkeys(range(5000))

    assert [items.pop() for _ in range(5000)] == [*range(5000)]
    assert data.iterations <= 5


def test_pop_returns_the_oldest_item_whatever_came_between():
    generator, items = random.Random(1), Set[int]()
    with patch.object(collections, "_OLDEST_MAX", 4):
        for _ in range(5000):
            item, roll = generator.randrange(12), generator.random()
            if roll < 0.5:
                items.add(item)
            elif roll < 0.6:
                items.discard(item)
            elif roll < 0.7 and item in items:
                items.remove(item)
            elif roll < 0.72:
                items.clear()
            elif roll < 0.74:
                items.reset(generator.sample(range(12), 6))
            elif roll < 0.76:  # as a snapshot does
                set_state(items, {"data": dict.fromkeys(generator.sample(range(12), 6))})
                items._replog_cache = None
            elif len(items):
                oldest = items.items()[0]
                assert items.pop() == oldest


def test_exactly_the_first_places_of_a_semaphore_hold_it_with_rising_tokens():
    generator, locks = random.Random(1), Locks()
    for _ in range(2000):
        owner, last_token = str(generator.randrange(8)), locks.last_token
        if generator.random() < 0.6:
            locks.enter("s", owner, 1000, 3, owner)
        else:
            locks.leave("s", owner)

        tokens = [locks.token("s", each) for each in locks.contenders("s")]
        assert all(tokens[:3])
        assert not any(tokens[3:])
        assert tokens[:3] == sorted(tokens[:3])
        assert locks.last_token in (last_token, max(tokens, default=0))
        assert locks.lease_holders("s") == locks.contenders("s")[:3]
