"""A virtual cluster whose nodes have seed addresses instead of initial members."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from unittest import mock

from replog import NodeConfig
from replog.raft.events import MembershipChanged
from replog.testing.shell import VirtualCluster
from replog.testing.shell import cluster as shell
from tests.machinery.mutants.planting import Edit
from tests.simulation.disks.support import FAST, Pairs, until

LONG_ENOUGH = 10
"""Seconds after which nodes that may join or found a cluster have done so."""


class SeededCluster(VirtualCluster):
    """The name `all` resolves to every node, and is the default seed."""

    def __init__(self, count, *, initial=(), **node_options):
        members = {name: f"{name}:7000" for name in initial}
        super().__init__(
            self._machine, count=count, cluster_options={**FAST, "initial_members": {}}, observers=[self._observe]
        )
        self.network.aliases["all"] = list(self.names)
        self.options = {name: {} if name in initial else {"join": ["all:7000"], **node_options} for name in self.names}
        """By node: fields of `NodeConfig` for its next start."""
        self.settings = {name: {"initial_members": members} if name in initial else {} for name in self.names}
        """Likewise for `ClusterConfig`."""
        self.machine_type = Pairs
        self.on_founded = lambda: None
        self.foundings = set()
        """The founders of each entry 1 that has ever been durable, with their incarnations."""

    def _machine(self):
        return self.machine_type()

    def _make(self, name):
        with (
            mock.patch.object(self, "config", replace(self.config, **self.settings[name])),
            mock.patch.object(
                shell, "NodeConfig", lambda **fields: NodeConfig(insecure=True, **fields | self.options[name])
            ),
        ):
            return super()._make(name)

    def _observe(self, observed):
        for event in observed.events:
            if isinstance(event, MembershipChanged) and event.index == 1:
                self.foundings.add(tuple((node, each.incarnation) for node, each in event.membership.members.items()))
                self.on_founded()

    def waiting(self, name):
        return self.nodes[name].status().bootstrap_pending

    async def says(self, name, text):
        """Wait until the status and the readiness probe of `name` contain `text`."""
        try:
            await until(lambda: text in self.waiting(name), text, LONG_ENOUGH)
        except AssertionError:
            raise AssertionError(f"{name} says {self.waiting(name)!r}, not {text!r}") from None
        assert text in self.nodes[name].not_ready_reason()

    async def membership(self):
        return self.nodes[await self.leader()].status().membership

    async def formed(self, *names):
        """Wait until exactly `names`, by default all running nodes, are one cluster.

        All of them vote, except for those beyond seven voters or beyond the size that they state.
        A sixth that states none may wait for a seventh.
        """
        names = names or tuple(self.nodes)
        unstated_size = 5 if len(names) == 6 else 7

        def is_formed():
            statuses = [self.nodes[name].status() for name in names]
            membership = statuses[0].membership
            return (
                set(membership.nodes) == set(names)
                and all(
                    len(membership.voters) >= (self.nodes[name].config.expected_size or unstated_size)
                    for name in {*names} - {*membership.voters}
                )
                and all(each.membership == membership and not each.bootstrap_pending for each in statuses)
                and all(membership.members[each.node_id].incarnation == each.incarnation for each in statuses)
                and not any(self.nodes[name].not_ready_reason() for name in names)
            )

        try:
            await until(is_formed, "one cluster")
        except AssertionError:
            raise AssertionError({name: node.not_ready_reason() for name, node in self.nodes.items()}) from None

    async def stays_empty(self, *names):
        await asyncio.sleep(LONG_ENOUGH)
        assert not [name for name in names if self.nodes[name].status().last_index], "it has a log"


def mutant(module, function, old, new):
    return Edit(f"replog.node.joining.{module}", function, old, new)
