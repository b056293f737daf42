"""Chaos workloads for transactions, leases and watches, over the native and etcd APIs.

They share a few keys, whose history is checked as a whole (`replog.testing.histories.store_model`).
After a fixed number of operations the history is closed, every watch must see its end, and new keys
are used.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Final

from cluster.chaos.stores import EtcdStore, NativeStore, SharedKeys, Store
from cluster.chaos.users.etcd_channel import GrpcChannel
from replog.client.client import ReplogClient
from replog.errors import ReplogError
from replog.kv.client import KeyValueClient
from replog.testing.histories.history import Operation, dump

HISTORY_OPERATIONS: Final = 500
"""Operations per history, excluding watch events. It is checked in a few seconds."""
USERS: Final = 4
WATCHES: Final = 3
OPERATION_SECONDS_MAX: Final = 3.0
END_SECONDS_MAX: Final = 60.0
"""How long all watches may take to see the end of a history, during faults."""
_LEASES_LATE_SECONDS_MAX: Final = 5.0
"""After the last faults. A new leader may extend leases."""
_THINK_SECONDS: Final = 0.1
_LOOK_SECONDS: Final = 0.2


class StoreUsers:
    """The workloads, from `start` to `stop`. `on_history` gets the file of each history."""

    def __init__(
        self,
        addresses: Callable[[], list[str]],
        cluster_id: str,
        *,
        clock: Callable[[], float],
        chance: Random,
        directory: Path,
        on_history: Callable[[Path, list[Operation]], None],
    ) -> None:
        """`addresses` returns those of the present members."""
        self.counts: Counter[tuple[str, str]] = Counter()
        """Operations by kind and outcome."""
        self.failures: list[str] = []
        self._addresses = addresses
        self._cluster_id = cluster_id
        self._clock = clock
        self._chance = chance
        self._directory = directory
        self._on_history = on_history
        self._stopping = False
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = asyncio.create_task(self._work())

    async def stop(self) -> None:
        """Close the last history. All leases have ended then."""
        self._stopping = True
        if self._task is not None:
            await self._task

    async def abandon(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _work(self) -> None:
        number = 0
        while not self._stopping:
            number += 1
            keys = SharedKeys(f"store/{number:05d}/", self._clock, Random(self._chance.getrandbits(64)))
            await self._one_history(keys)
            self.counts += keys.counts
            path = self._directory / f"store-{number:05d}.jsonl"
            path.write_text("".join(dump(keys.operations)), encoding="utf-8")
            self._on_history(path, keys.operations)

    async def _one_history(self, keys: SharedKeys) -> None:
        last = self._store(keys, 0)
        await keys.begin(last)
        using = [asyncio.create_task(self._use(keys, number)) for number in range(USERS)]
        watching = [asyncio.create_task(self._watch(keys, number)) for number in range(WATCHES)]
        try:
            await asyncio.gather(*using)
            if self._stopping:
                self._complain(await keys.leases_end(last, _LEASES_LATE_SECONDS_MAX))
            self._complain(await keys.end(last, END_SECONDS_MAX))
        finally:
            for task in (*using, *watching):
                task.cancel()
            await asyncio.gather(*using, *watching, return_exceptions=True)
            await last.close()

    def _complain(self, wrong: str) -> None:
        if wrong:
            self.failures.append(wrong)

    def _store(self, keys: SharedKeys, number: int) -> Store:
        """Every other one speaks etcd's API."""
        if number % 2:
            return EtcdStore(GrpcChannel(self._addresses), keys.prefix.encode())
        addresses = self._addresses()
        self._chance.shuffle(addresses)
        client = ReplogClient(addresses, cluster_id=self._cluster_id, follow_leader=self._chance.random() < 0.5)
        return NativeStore(KeyValueClient(client), keys.prefix.encode())

    async def _use(self, keys: SharedKeys, number: int) -> None:
        user = f"u{number}"
        while not self._is_over(keys):
            members = self._addresses()
            store = self._store(keys, number)
            try:
                for _ in range(50):
                    await keys.use(store, user, OPERATION_SECONDS_MAX)
                    await asyncio.sleep(self._chance.uniform(0, 2 * _THINK_SECONDS))
                    if self._is_over(keys) or self._addresses() != members:
                        break  # the membership may have changed
            except ReplogError as error:
                self._complain(f"{user} of the store got {error!r}")
            finally:
                await store.close()

    def _is_over(self, keys: SharedKeys) -> bool:
        return self._stopping or sum(keys.counts.values()) - keys.counts["watch", "ok"] >= HISTORY_OPERATIONS

    async def _watch(self, keys: SharedKeys, number: int) -> None:
        """Restarts when the membership changes."""
        while True:
            members = self._addresses()
            store = self._store(keys, number)
            task = asyncio.create_task(keys.follow(store, f"w{number}"))
            try:
                while self._addresses() == members:
                    await asyncio.wait([task], timeout=_LOOK_SECONDS)
                    if task.done():
                        task.result()
            except ReplogError as error:
                self._complain(f"a watch of the store got {error!r}")
                await asyncio.sleep(_LOOK_SECONDS)
            finally:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
                await store.close()
