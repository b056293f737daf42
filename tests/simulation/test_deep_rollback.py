"""Up to version 16, a rollback that cannot copy the state affects no other command."""

import asyncio
from typing import Any

import pytest

import replog
from replog.objects.old_rules.shadow import ShadowCopy
from replog.testing.shell import VirtualCluster, run


class Chain(replog.Replicated):
    def __init__(self) -> None:
        self.head: dict[str, Any] = {}

    @replog.command
    def push(self, number: int) -> None:
        self.head = {"number": number, "previous": self.head}
        if number < 0:
            raise ValueError("negative")


class Account(replog.Replicated):
    def __init__(self) -> None:
        self.balance: int = 0

    @replog.command
    def deposit(self) -> None:
        self.balance += 1


async def fail_beside_a_deposit(depth):
    cluster = VirtualCluster(lambda: [Chain(), Account()], count=1, node_options={"cluster_version_max": 16})
    async with cluster, cluster.client() as client:
        chain, account = Chain(), Account()
        await asyncio.gather(*(client.call(chain.push, number) for number in range(depth)))
        with pytest.raises(ValueError, match="negative"):
            await asyncio.gather(client.call(account.deposit), client.call(chain.push, -1))
        chain, account = cluster.nodes["n1"].state_machine.own_objects
        return account.balance, chain.head["number"]


def test_a_state_of_any_depth_is_rolled_back():
    assert run(fail_beside_a_deposit(1200), seed=1) == (1, 1199)


def test_a_rollback_that_fails_repeats_no_command(monkeypatch):
    monkeypatch.setattr(ShadowCopy, "undo", lambda *_: 1 / 0)
    assert run(fail_beside_a_deposit(2), seed=1)[0] == 1
