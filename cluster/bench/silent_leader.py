"""Failover times after SIGSTOP of the leader, beside etcd."""

from __future__ import annotations

import asyncio
import tempfile

import typer

from cluster.bench.outages import failover


def main(etcd: str = "etcd", times: int = 40) -> None:
    """Stop the leaders of replog and etcd repeatedly, and print how long a write takes."""

    async def measure(directory: str) -> None:
        async for line in failover(directory, times=times, etcd=etcd, freezes=True):
            typer.echo(line)

    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(measure(directory))


if __name__ == "__main__":
    typer.run(main)
