"""Clients that keep writing across the cuts, and the check of what they were promised."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from itertools import count
from random import Random
from typing import Self

from cluster.chaos.writers import Record, judge
from tests.power_loss.services import CALL_ERRORS, KEY_BYTES, Client, Row

_WRITERS = 4
_PAUSE_SECONDS_MAX = 0.03
_VALUE_BYTES = (30, 200, 200, 1000, 3000, 14_000)
"""Small values share a page with synced ones, and large ones can be torn."""


class LostWrites(AssertionError):
    def __init__(self, keys: list[bytes]) -> None:
        super().__init__(f"{len(keys)} acknowledged writes are lost, such as {keys[0].decode()}")
        self.keys = keys


class Traffic:
    """The clients write while the context is entered."""

    def __init__(self, connect: Callable[[], Client], random: Random) -> None:
        self.acknowledged: dict[bytes, Row] = {}
        """By key: the writes that a response or a read has confirmed."""
        self.on_acknowledgement: Callable[[], None] | None = None
        """This is called once, as soon as the next write is acknowledged."""
        self._connect, self._random = connect, random
        self._attempted: dict[bytes, bytes] = {}
        self._numbers = count()
        self._writers: list[asyncio.Task[None]] = []
        self._is_paused = self._is_stopping = False

    async def __aenter__(self) -> Self:
        async with aclosing(self._connect()) as client:
            await client.create_schema()
        self._writers = [asyncio.create_task(self._keep_writing()) for _ in range(_WRITERS)]
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def stop(self) -> None:
        """Wait for the calls in flight, and raise any unexpected error of a writer."""
        self._is_stopping = True
        await asyncio.gather(*self._writers)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Begin no write, so that the state does not grow with the time that a start takes."""
        self._is_paused = True
        try:
            yield
        finally:
            self._is_paused = False

    def count_acknowledged(self) -> int:
        """Raise the error of a writer that has failed, so that nobody waits for its writes."""
        for writer in self._writers:
            if writer.done():
                writer.result()
        return len(self.acknowledged)

    async def _keep_writing(self) -> None:
        async with aclosing(self._connect()) as client:
            while not self._is_stopping:
                if not self._is_paused:
                    with suppress(*CALL_ERRORS):
                        await self._write(client)
                await asyncio.sleep(self._random.uniform(0, _PAUSE_SECONDS_MAX))

    async def _write(self, client: Client) -> None:
        key = b"w%0*d" % (KEY_BYTES - 1, next(self._numbers))
        value = self._attempted[key] = key + self._random.randbytes(self._random.choice(_VALUE_BYTES))
        self.acknowledged[key] = Row(await client.append(value), value)
        if callback := self.on_acknowledgement:
            self.on_acknowledgement = None
            callback()

    async def check(self) -> None:
        """Check that the leader has each acknowledged write once, with its number and its bytes.

        A write of unknown outcome may be there or not. Once a check has read it, it must stay.
        """
        promised = Record(acknowledged=dict(self.acknowledged), unknown=self._attempted)
        async with aclosing(self._connect()) as client:
            rows = await client.read_all()
        held = {row.value[:KEY_BYTES]: row for row in rows}
        if lost := sorted(promised.acknowledged.keys() - held.keys()):
            raise LostWrites(lost)
        verdict = judge(promised, held)
        assert verdict.holds, verdict
        repeated = [key for key, times in Counter(row.value[:KEY_BYTES] for row in rows).items() if times > 1]
        assert not repeated, f"these writes were applied twice: {repeated}"
        self.acknowledged = held | self.acknowledged
