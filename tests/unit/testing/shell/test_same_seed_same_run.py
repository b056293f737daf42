"""A run is a function of its seed, also in a process with other hashes and addresses in memory."""

from __future__ import annotations

import asyncio
import os
import random
import subprocess
import sys
from random import Random

import pytest

from replog.testing.shell import VirtualLoop, network, run

pytestmark = pytest.mark.long

NAMES = ("n1", "n2", "n3", "n4")


def trace_of(seed: int) -> list[str]:
    """A program in which much happens at once: gossip, cancelled tasks, threads, and faults."""
    loop = VirtualLoop(seed)
    trace: list[str] = []
    loop.network.on_event = trace.append
    draw = Random(seed)

    def note(text: str) -> None:
        trace.append(f"{loop.time():.9f} {text}")

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while line := await reader.readline():
                note(f"heard {line!r}")
                writer.write(await asyncio.to_thread(line.upper))
        except OSError as error:
            note(repr(error))
        finally:
            writer.close()

    async def talk(name: str, peer: str) -> None:
        for number in range(5):
            try:
                async with asyncio.timeout(0.5):
                    reader, writer = await asyncio.open_connection(peer, 7000)
                    try:
                        writer.write(f"{name} {number}\n".encode())
                        note(f"{name} got {await reader.readline()!r}")
                    finally:
                        writer.close()
            except OSError as error:
                note(f"{name} {error!r}")

    async def idle(number: int) -> None:
        try:
            await asyncio.sleep(60)
        finally:
            note(f"idle {number} ended")

    async def main() -> None:
        net, servers = network(), []
        for name in NAMES:
            with net.host(name):
                servers.append(await asyncio.start_server(serve, "0.0.0.0", 7000))
        tasks = set()
        for name in NAMES:
            with net.host(name):
                tasks |= {asyncio.create_task(talk(name, peer)) for peer in NAMES if peer != name}
        idlers = {asyncio.create_task(idle(number)) for number in range(50)}
        for _ in range(10):
            net.link(draw.choice(NAMES), draw.choice(NAMES)).change(cut=True, piece_bytes_max=3)
            await asyncio.sleep(draw.random() / 10)
            net.heal()
        await asyncio.wait(tasks)
        for task in idlers:
            task.cancel()
        await asyncio.wait(idlers)
        for server in servers:
            server.close()

    run(main(), loop=loop)
    note(f"{loop.callbacks} callbacks")
    return trace


@pytest.mark.slow
def test_another_process_makes_the_same_run() -> None:
    def elsewhere(hash_seed: int) -> list[str]:
        done = subprocess.run(
            [sys.executable, __file__],
            env={**os.environ, "PYTHONHASHSEED": str(hash_seed), "PYTHONPATH": os.pathsep.join(sys.path)},
            capture_output=True,
            text=True,
            check=True,
        )
        return done.stdout.splitlines()

    here, first, second = trace_of(1), elsewhere(1), elsewhere(2)

    assert len(here) > 200
    assert first == second
    assert first == here


def test_the_module_random_draws_from_the_seed_and_forgets_the_run() -> None:
    async def main() -> float:
        return random.random()

    random.seed(5)
    expected = random.random()
    random.seed(5)

    assert run(main(), seed=1) == run(main(), seed=1) != run(main(), seed=2)
    assert random.random() == expected


def test_another_seed_makes_another_run() -> None:
    assert trace_of(1) != trace_of(2)


if __name__ == "__main__":
    print("\n".join(trace_of(1)))
