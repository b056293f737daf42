"""Calls as mypy sees them. Nobody runs this: the type checker reads it with the rest of the tree.

A comment ``type: ignore`` that is not needed is an error. So each of them proves that the mistake
in its line is found.
"""

from __future__ import annotations

from typing import assert_type

import replog
from replog import blocking
from replog.objects import Queue
from replog.types import LogIndex
from tests.unit.objects.samples import Accounts, Flags, Payment


async def calls_are_checked_where_they_are_written(node: replog.Node, client: replog.ReplogClient) -> None:
    flags, accounts = Flags(), Accounts()

    assert_type(await node.call(flags.put, "dark", True), bool)
    assert_type(await node.call(flags.put, name="dark", on=True), bool)
    assert_type(await node.read(accounts.tags), set[str])
    assert_type(await client.call(accounts.pay, "ann", Payment(3)), int)
    assert_type(await client.options(timeout=2).call(accounts.move, "ann", "bob", amount=3), None)

    await node.call(flags.put, "dark", "yes")  # type: ignore[arg-type]
    await node.call(flags.put, "dark")  # type: ignore[call-arg]
    await node.call(flags.put, "dark", of=True)  # type: ignore[call-arg]
    await client.read(flags.get, 3)  # type: ignore[arg-type]
    await client.call(accounts.move, "ann", "bob", 3)  # type: ignore[call-arg]
    await client.options(consistency="fresh").read(flags.get, "dark")  # type: ignore[arg-type]
    text: str = await node.read(flags.get, "dark")  # type: ignore[arg-type]
    print(text)


def calls_of_threads_are_checked_in_the_same_way(node: blocking.Node, client: blocking.ReplogClient) -> None:
    flags, accounts = Flags(), Accounts()

    assert_type(node.call(flags.put, "dark", True), bool)
    assert_type(node.read(accounts.tags), set[str])
    assert_type(client.options(timeout=2).call(accounts.move, "ann", "bob", amount=3), None)
    with node.job(Queue[str]()) as job:
        assert_type(job.item, str)

    node.call(flags.put, "dark", "yes")  # type: ignore[arg-type]
    node.call(flags.put, "dark")  # type: ignore[call-arg]
    client.read(flags.get, 3)  # type: ignore[arg-type]


async def derived_methods_keep_their_types(node: blocking.Node, threaded: replog.ThreadedNode) -> None:
    assert_type(node.propose(b"x", timeout=1), bytes)
    assert_type(node.submit(b"x").result(), bytes)
    assert_type(node.read_with_index(Flags().get, "dark")[1], LogIndex)
    assert_type(node.status().term, int)
    assert_type(node.lock("report", ttl=1), blocking.Lock)
    assert_type(node.barrier("start").wait(1), bool)
    assert_type(await threaded.propose(b"x"), bytes)
    assert_type(await threaded.submit(b"x"), bytes)
    assert_type((await threaded.status()).term, int)

    node.propose("x")  # type: ignore[arg-type]
    node.lock("report", tll=1)  # type: ignore[call-arg]
    node.wait_for(1, Flags().get, 3)  # type: ignore[arg-type]
    await threaded.query(b"x", "fresh")  # type: ignore[arg-type]


def a_decorated_method_keeps_its_type() -> None:
    flags = Flags()

    assert_type(flags.put("dark", True), bool)
    flags.put("dark", "yes")  # type: ignore[arg-type]
