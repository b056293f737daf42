"""An `EventLog` appends through the `propose` of whatever object it is given."""

import asyncio

import pytest

from replog.client import ReplogClient
from replog.events import EventLog
from replog.testing.shell import run
from tests.simulation.events.test_order import ACCESSES, connected
from tests.unit.events.test_client import data_of


class Wrapper:
    """Has only the public methods."""

    def __init__(self, inner):
        self.inner, self.proposals = inner, 0

    async def propose(self, command, *, timeout=None):
        self.proposals += 1
        return await self.inner.propose(command, timeout=timeout)

    async def query(self, request, consistency="linearizable"):
        return await self.inner.query(request, consistency)

    async def long_poll(self, request):
        return await self.inner.long_poll(request)


class Delegating(Wrapper):
    def __getattr__(self, name):
        return getattr(self.inner, name)


class Batching(Wrapper):
    async def propose(self, command, *, timeout=None):
        self.proposals += 1
        return (await self.inner.propose_many([command], timeout=timeout))[0]


def subclassed(access):
    class Counting(type(access)):
        proposals = 0

        async def propose(self, command, *, timeout=None):
            self.proposals += 1
            if isinstance(self, ReplogClient):
                return await self.submit(command)
            return await super().propose(command, timeout=timeout)

    access.__class__ = Counting
    return access


@pytest.mark.parametrize("wrap", [Wrapper, Delegating, Batching, subclassed])
@pytest.mark.parametrize("kind", ACCESSES)
def test_every_append_passes_through_the_propose_of_the_application(kind, wrap):
    async def main():
        async with connected(kind) as (_, access):
            log = EventLog(wrapped := wrap(access))

            assert await asyncio.wait_for(log.append("a", b"1"), 10) == 2
            assert await log.append_batch([("a", b"2")], timeout=5) == range(3, 4)
            assert wrapped.proposals == 2
            assert await data_of(log.read("a")) == [b"1", b"2"]

    run(main())
