"""Where a write is synced: small ones on the loop while the disk is quick, else in the thread."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest

from replog.config import ClusterConfig, NodeConfig
from replog.node.driver.persist_thread import OneThread, Persister
from replog.storage.changes import LogWrite
from replog.storage.entry_frames import EntryFrameCodec
from replog.testing.disks.memory_storage import MemoryDisk, MemoryStorage
from replog.types import EntryKind


@pytest.fixture
async def persister() -> AsyncIterator[Persister]:
    storage = MemoryStorage.open(
        MemoryDisk(), ClusterConfig(cluster_id="c"), NodeConfig(node_id="n1", data_dir="memory")
    )
    with OneThread("replog-persist", asyncio.get_running_loop()) as writer:
        listener = SimpleNamespace(
            shares_disk=False, is_flushing=bool, on_duration=lambda _: None, on_large_write=lambda *_: None
        )
        yield Persister(storage, "adaptive", writer, listener)


async def persisted_inline(persister: Persister, write: LogWrite | None = None) -> bool:
    before = persister.inline_persists
    await persister.persist(write or LogWrite())
    return persister.inline_persists > before


def batch(*payloads: bytes) -> LogWrite:
    codec = EntryFrameCodec("uint32", "crc32")
    return LogWrite(frames=(codec.encode(1, 1, EntryKind.COMMAND, payloads),))


async def test_a_quick_disk_is_synced_on_the_loop(persister: Persister) -> None:
    assert await persisted_inline(persister)


async def test_the_commands_of_some_callers_are_synced_on_the_loop(persister: Persister) -> None:
    assert await persisted_inline(persister, batch(*[b"a command"] * 64))


async def test_the_commands_of_very_many_callers_are_synced_in_the_thread(persister: Persister) -> None:
    assert not await persisted_inline(persister, batch(*[b"a command"] * 20_000))


async def test_a_disk_is_not_slow_because_it_had_much_to_write(persister: Persister) -> None:
    for _ in range(100):
        persister.measured(0.002, 600_000)

    assert await persisted_inline(persister)


async def test_a_disk_is_not_slow_because_the_thread_mostly_waits_for_the_interpreter(persister: Persister) -> None:
    for seconds in (0.0002, 0.005, 0.005) * 100:
        persister.measured(seconds)

    assert await persisted_inline(persister)


async def test_a_large_command_is_written_in_the_thread(persister: Persister) -> None:
    assert not await persisted_inline(persister, batch(bytes(1_000_000)))


async def test_one_hiccup_does_not_send_a_lone_writer_to_the_thread(persister: Persister) -> None:
    persister.measured(0.5)

    assert await persisted_inline(persister)


async def test_a_disk_that_has_become_slow_is_synced_in_the_thread_within_twenty_writes(persister: Persister) -> None:
    for _ in range(20):
        persister.measured(0.005)

    assert not await persisted_inline(persister)


async def test_a_disk_that_stalls_holds_up_the_loop_no_more_than_twice(persister: Persister) -> None:
    for _ in range(100):
        persister.measured(0.00001)
    for _ in range(2):
        persister.measured(0.1)
    for _ in range(4):
        persister.measured(0.00001)  # these prove nothing yet

    assert not await persisted_inline(persister)


async def test_a_disk_that_has_become_quick_again_is_synced_on_the_loop(persister: Persister) -> None:
    for _ in range(100):
        persister.measured(0.02)
    for _ in range(60):
        persister.measured(0.0002)

    assert await persisted_inline(persister)


@pytest.mark.parametrize("shares_disk", [False, True])
async def test_one_very_slow_sync_moves_syncs_off_the_loop_for_a_while_if_the_disk_is_shared(persister, shares_disk):
    now = 0.0
    persister._clock = lambda: now
    persister._listener.shares_disk = shares_disk

    persister.measured(0.3)
    assert await persisted_inline(persister) is not shares_disk
    now = 11.0
    assert await persisted_inline(persister)
