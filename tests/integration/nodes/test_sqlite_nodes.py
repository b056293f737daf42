"""Replicated SQLite on real files, threads and processes."""

import asyncio
import json
import subprocess
import sys
import threading
from contextlib import AsyncExitStack

import pytest

from examples.sqlite_bank import Bank
from replog import ClusterConfig, CommandFailed, Node, NodeConfig, ReplogClient
from replog.errors import TryLater
from replog.restore import plan_restore, restore_node
from replog.server.reset import reset_directory
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from tests import ROOT
from tests.integration.cluster_of_nodes import free_ports

SMALL = {"snapshot_entries": 20, "trailing_entries": 0, "trailing_bytes": 0, "segment_bytes_max": 4096}
DEPOSIT = b'[null, "ann", 1]' + b" " * 200


def configs(directory, count, **options):
    members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(count), 1)}
    nodes = [
        NodeConfig(
            node_id=name, data_dir=str(directory / name), bind_address=address, insecure=True, **{**SMALL, **options}
        )
        for name, address in members.items()
    ]
    return ClusterConfig(initial_members=members), nodes


async def until(condition):
    async with asyncio.timeout(120):
        while not condition():
            await asyncio.sleep(0.01)


async def compact(node):
    """Deposit until a checkpoint has compacted the log. Returns the balance."""
    first_index = node.status().last_index
    while node.status().first_index <= first_index + 1:
        balance = (await node.propose_many([DEPOSIT] * 20))[-1]
    return balance


@pytest.mark.long
async def test_a_backup_has_the_whole_state_and_a_restore_replaces_the_files(tmp_path):
    cluster, (config,) = configs(tmp_path, 1)
    async with Node(cluster, config, Bank()) as node:
        balance = await compact(node)
        await node.create_backup(tmp_path / "bank.backup")
        await compact(node)
    restore_node(plan_restore(tmp_path / "bank.backup"), cluster, config, force=True)
    for _ in range(2):
        async with Node(cluster, config, Bank()) as node:
            assert await node.query(b"ann") == balance
    reset_directory(config.directory)
    async with Node(cluster, config, Bank()) as node:
        assert await node.query(b"ann") == b"0"


async def test_a_recovery_keeps_the_state_of_the_checkpoint(tmp_path):
    cluster, (config,) = configs(tmp_path, 1)
    async with Node(cluster, config, Bank()) as node:
        balance = await compact(node)
    execute_lost_quorum_recovery(plan_lost_quorum_recovery(config.directory))
    async with Node(cluster, config, Bank()) as node:
        assert await node.query(b"ann") == balance


class Gated(Bank):
    """Its method `slow` blocks until `release`."""

    query_seconds_max = 300
    executions = 0

    def __init__(self):
        self.slow, self.entered, self.release, self.flushed = "", threading.Event(), threading.Event(), []

    def _pass(self, name):
        if self.slow == name:
            self.entered.set()
            assert self.release.wait(120)

    def execute(self, db, entry):
        self.executions += 1
        self._pass("execute")
        return super().execute(db, entry)

    def read(self, db, request):
        self._pass("read")
        return super().read(db, request)

    def needs_checkpoint(self):
        return self.slow == "write" and self.entered.is_set()

    def checkpoint(self, checkpoint):
        commit = super().checkpoint(checkpoint)
        return lambda: (self._pass("flush"), commit(), self.flushed.append(checkpoint.index))

    def snapshot(self):
        writer = super().snapshot()
        write = writer.write
        writer.write = lambda sink: (self._pass("write"), write(sink))
        return writer


@pytest.mark.long
async def test_a_long_command_is_not_restarted_for_an_early_checkpoint(tmp_path):
    cluster, (config,) = configs(tmp_path, 1, snapshot_entries=100_000, snapshot_replay_seconds=0.3)
    bank = Gated()
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(Node(cluster, config, bank))
        stack.callback(bank.release.set)
        await node.propose(DEPOSIT)
        bank.slow = "execute"
        work = asyncio.ensure_future(node.propose(DEPOSIT))
        await until(bank.entered.is_set)
        before = node.applied_index
        await asyncio.sleep(1.5)
        bank.release.set()
        await work

        await until(lambda: bank.flushed and bank.flushed[-1] > before)
        assert bank.executions == 2


@pytest.mark.parametrize("slow", ["execute", "read", "flush", "write"])
async def test_the_node_takes_turns_during_slow_work(tmp_path, slow):
    cluster, (config,) = configs(tmp_path, 1, snapshot_entries=100_000)
    bank = Gated()
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(Node(cluster, config, bank))
        stack.callback(bank.release.set)
        await node.propose(DEPOSIT)
        bank.slow = slow
        calls = {"execute": lambda: node.propose(DEPOSIT), "read": lambda: node.query(b"ann")}
        work = asyncio.ensure_future(calls.get(slow, node.take_snapshot)())
        await until(bank.entered.is_set)
        owner = node._group.owner
        turns = owner.turns
        await until(lambda: owner.turns > turns + 3)
        if slow == "flush":  # a sync on the loop could wait behind it
            inline_persists = owner.persister.inline_persists
            await node.propose(DEPOSIT)
            assert owner.persister.inline_persists == inline_persists
        if slow == "write":  # the write buffer is flushed meanwhile
            await node.propose(DEPOSIT)
            await until(lambda: bank.flushed[-1] == node.applied_index)
        assert not work.done()
        bank.slow = ""
        bank.release.set()
        assert await work


NODE = """
import asyncio, json, sys
from examples.sqlite_bank import Bank
from replog import ClusterConfig, Node, NodeConfig

class Reporting(Bank):
    def restore(self, source):
        print("restored", flush=True)
        super().restore(source)

async def main(name, directory, members, options):
    config = NodeConfig(node_id=name, data_dir=directory, bind_address=members[name], insecure=True, **options)
    async with Node(ClusterConfig(initial_members=members), config, Reporting()):
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main(*json.loads(sys.argv[1])))
"""


@pytest.mark.long
@pytest.mark.fault
async def test_the_example_survives_sigkill_and_a_late_follower_gets_a_snapshot(tmp_path):
    members = dict(configs(tmp_path, 3)[0].initial_members)
    processes = {}

    def start(*names):
        for name in names:
            arguments = json.dumps([name, str(tmp_path / name), members, SMALL])
            with (tmp_path / f"{name}.log").open("a") as log:
                command = [sys.executable, "-c", NODE, arguments]
                processes[name] = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=log)

    def kill(*names):
        for name in names:
            processes[name].kill()
        for name in names:
            processes.pop(name).communicate()

    async def has_balance(name, balance):
        async with ReplogClient([members[name]]) as reader, asyncio.timeout(120):
            while True:
                try:
                    if await reader.query(b"ann", "stale") == b"%d" % balance:
                        return
                except TryLater:
                    pass
                await asyncio.sleep(0.1)

    async def deposit():
        while not is_over:
            balances.append(int(await client.propose(DEPOSIT, timeout=120)))

    balances, is_over = [], False
    try:
        start(*members)
        async with ReplogClient(list(members.values())) as client:
            await client.propose(b'[null, "bob", 1]', timeout=120)
            await has_balance("n3", 0)
            writers = asyncio.gather(*(deposit() for _ in range(8)))
            kill("n3")
            for count in (300, 600):
                await until(lambda count=count: len(balances) >= count or writers.done())
                kill("n1", "n2")
                start("n1", "n2")
            await until(lambda: len(balances) >= 900 or writers.done())
            start("n3")
            is_over = True
            await writers
            with pytest.raises(CommandFailed, match="CHECK"):
                await client.propose(b'["bob", "ann", 2]', timeout=120)
        assert sorted(balances) == list(range(1, len(balances) + 1))
        await until(lambda: "restored" in (tmp_path / "n3.log").read_text())
        for name in members:
            await has_balance(name, len(balances))
    finally:
        kill(*processes)
