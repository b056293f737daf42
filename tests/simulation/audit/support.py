"""One counter as an object, a SQLite database and a custom state machine, with changeable code."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import replog
from replog import BytesSnapshot, StateMachine
from replog.errors import ApplicationOutdated
from replog.raft.rules.membership import AddLearner
from replog.sqlite import SQLiteStateMachine
from replog.testing.shell import VirtualCluster
from replog.testing.shell.hosts import HOST
from tests.simulation.disks.support import FAST
from tests.support.object_states import overwrite


def same(amount):
    if amount == 13:
        raise ValueError("unlucky")
    return amount


def doubles_seven(amount):
    return 14 if amount == 7 else same(amount)


def refuses_seven(amount):
    return same(13 if amount == 7 else amount)


def accepts_all(amount):
    return amount


def as_object(rule):
    class Counter(replog.Replicated):
        def __init__(self) -> None:
            self.total = 0

        @replog.command
        def add(self, amount: int) -> None:
            self.total += rule(amount)

        @replog.query
        def get(self) -> int:
            return self.total

    return Counter()


def as_sqlite(rule):
    class Counter(SQLiteStateMachine):
        schema = "CREATE TABLE counter (total); INSERT INTO counter VALUES (0)"

        def execute(self, db, entry):
            db.execute("UPDATE counter SET total = total + ?", [rule(int(entry.payload))])
            return b""

        def read(self, db, request):
            return b"%d" % db.execute("SELECT total FROM counter")[0]

    return Counter()


def as_custom(rule):
    class Counter(StateMachine):
        total = 0

        def apply(self, entry):
            self.total += rule(int(entry.payload))
            return b"%d" % self.total

        def query(self, request):
            return b"%d" % self.total

        def snapshot(self):
            return BytesSnapshot(b"%d" % self.total)

        def restore(self, source):
            self.total = int(source.read())

    return Counter()


KINDS = (as_object, as_sqlite, as_custom)
COUNTER = as_object(same)
SHORT_LOG = {"trailing_entries": 0, "segment_bytes_max": 4096}


class Counters(VirtualCluster):
    """`rules` has the code of each node."""

    def __init__(self, kind, count=3, cluster_options=FAST, **node_options):
        self.kind, self.rules, self.joiners = kind, {}, set()
        super().__init__(
            lambda: kind(self.rules.get(HOST.get().name, same)),
            count=count,
            cluster_options=cluster_options,
            node_options=node_options,
        )

    def _make(self, name):
        founders = [] if name in self.joiners else [each for each in self.names if each not in self.joiners]
        self.config = replace(self.config, initial_members={each: self.addresses[each] for each in founders})
        return super()._make(name)

    async def join(self, name):
        """Add one of the `joiners`."""
        await self.start(name)
        await self.nodes[await self.leader()].change_membership([AddLearner(node=name, address=self.addresses[name])])

    async def add(self, *amounts):
        """Returns the index of the last one."""
        node = self.nodes[await self.leader()]
        for amount in amounts:
            try:
                await (node.call(COUNTER.add, amount) if self.kind is as_object else node.propose(b"%d" % amount))
            except (ValueError, replog.CommandFailed):
                assert amount == 13
        return node.status().applied_index

    async def total(self, name):
        node = self.nodes[name]
        return await node.read(COUNTER.get) if self.kind is as_object else int(await node.query(b""))

    async def totals(self):
        return {await self.total(name) for name in self.nodes}

    def direct_total(self, name):
        machine = self.nodes[name].state_machine
        return machine.own_objects[0].total if self.kind is as_object else int(machine.query(b""))

    def tamper(self, name, total):
        machine = self.nodes[name].state_machine
        if self.kind is as_object:
            overwrite(machine.own_hosted[0], total=total)
        elif self.kind is as_custom:
            machine.total = total
        else:
            machine._submit(lambda: machine._file.run("UPDATE counter SET total = ?", total)).result()

    def kill_all(self):
        for name in list(self.nodes):
            self.kill(name)

    async def deploy(self, rule, *names):
        """Start nodes with `rule`, and return the errors of those that refuse."""
        names = names or self.names
        self.rules |= dict.fromkeys(names, rule)
        errors = dict(zip(names, await asyncio.gather(*map(self.start, names), return_exceptions=True), strict=True))
        await asyncio.sleep(8)
        for name in self.nodes.keys() & names:
            errors[name] = self.nodes[name].failure
            if errors[name] is not None:
                self.kill(name)
        assert all(error is None or isinstance(error, ApplicationOutdated) for error in errors.values()), errors
        return {name: error for name, error in errors.items() if error is not None}

    def divergences(self):
        return sum(node.status().divergences for node in self.nodes.values())
