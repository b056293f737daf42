"""The end of a history of shared keys."""

import asyncio
from random import Random

from cluster.chaos.stores.shared_keys import SharedKeys
from replog.testing.shell import run


class SlowWatches:
    """A store whose watches report each put a second late."""

    def __init__(self):
        self.revision = 1
        self._events = asyncio.Queue()

    async def do(self, kind, args, seconds):
        if kind == "range":
            return self.revision, []
        self.revision += 1
        event = self.revision, [[*args, self.revision, 2, self.revision - 1, 0]]
        asyncio.get_running_loop().call_later(1, self._events.put_nowait, event)
        return self.revision

    async def watch(self, since):
        while True:
            yield await self._events.get()


def test_the_end_waits_for_a_watch_to_see_its_own_last_put():
    async def scenario():
        store, keys = SlowWatches(), SharedKeys("k/", asyncio.get_running_loop().time, Random(1))
        await keys.begin(store)
        following = asyncio.create_task(keys.follow(store, "w"))
        await asyncio.sleep(0)

        assert await keys.end(store, 30) == ""

        following.cancel()
        assert max(each.result[0] for each in keys.operations if each.kind == "watch") == store.revision

    run(scenario(), seed=1)
