"""A cluster that runs generated releases, and a caller that checks all that it is told."""

from __future__ import annotations

import asyncio
import json
import sys
from contextlib import ExitStack, suppress
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory, mkdtemp
from unittest.mock import patch

from replog.errors import NodeStopped, OutcomeUnknown, Unavailable, UpgradePending
from replog.replica.apply import Applier
from replog.testing.shell import VirtualCluster
from replog.testing.shell.hosts import HOST
from tests.simulation.disks.support import FAST, until
from tests.simulation.rollout.programs import Release

_MODULES = ("shop_settings", "shop_program")


class Service(VirtualCluster):
    """Each start imports the node's own files, so the nodes have real fingerprints."""

    def __init__(self, release=None, count=3, *, is_per_host=False, cluster_options=FAST, **node_options):
        super().__init__(self._machine, count=count, cluster_options=cluster_options, node_options=node_options)
        self.sources = dict.fromkeys(self.names, (release or Release()).source)
        self.settings = {name: f"HOST = {name if is_per_host else ''!r}\n" for name in self.names}
        self.acknowledged = {}
        """The whole state after the last command, by the names of attributes and fields."""
        self._random = Random(self._loop.seed)
        self._folder = TemporaryDirectory()
        self.shop = self._load("", Release(can_cancel=True).source)
        self._traffic = None
        self._dropping_adoptions = set()
        """The indexes of the applied adoptions that drop results. A replay adds none."""

    def _load(self, *sources):
        folder = Path(mkdtemp(dir=self._folder.name))
        for name, source in zip(_MODULES, sources, strict=True):
            (path := folder / f"{name}.py").write_text(source)
            spec = spec_from_file_location(name, path)
            module = sys.modules[name] = module_from_spec(spec)
            spec.loader.exec_module(module)
        return getattr(module, "objects", module.Shop)()

    def _machine(self):
        name = HOST.get().name
        return self._load(self.settings[name], self.sources[name])

    def _watching_adoptions(self):
        apply_switch = Applier._switch

        def record_and_apply(applier, index, switch):
            if switch.is_adopted and switch.drops_results:
                self._dropping_adoptions.add(index)
            apply_switch(applier, index, switch)

        return patch.object(Applier, "_switch", record_and_apply)

    async def __aenter__(self):
        with ExitStack() as patches:
            patches.enter_context(self._watching_adoptions())
            for name in self.names:
                await self.start(name)
            await self.ready()
            await asyncio.sleep(1)
            self.caller = self.client(timeout=30)
            await self.order()
            self._patches = patches.pop_all()
        return self

    async def __aexit__(self, *_):
        try:
            await self.end_traffic()
        finally:
            self._patches.close()
            await self.caller.close()
            for name in list(self.nodes):
                self.kill(name)
            for name in _MODULES:
                del sys.modules[name]
            self._folder.cleanup()

    # -- the operator --

    async def by_role(self):
        leader = await self.leader()
        return sorted(self.names, key=lambda name: name != leader)

    async def _until_empty(self, text_of, what):
        try:
            await until(lambda: not any(map(text_of, self.nodes.values())), what)
        except AssertionError as error:
            for name, node in self.nodes.items():
                error.add_note(f"{name}: {text_of(node)}")
            raise

    async def ready(self):
        await self._until_empty(lambda node: node.not_ready_reason(), "all are ready")

    async def deploy(self, release, *names):
        """Restart the nodes together with `release`, which may also be a source."""
        if running := [name for name in names if name in self.nodes]:
            await self.stop(*running)
        for name in names:
            self.sources[name] = getattr(release, "source", release)
            await self.start(name)

    async def roll(self, release, *names):
        for name in names:
            await self.deploy(release, name)
            await self.ready()
            await asyncio.sleep(self._random.choice((0, 0.4, 0.8)))

    # -- the caller --

    def _compare(self, view, where):
        now = json.loads(view)
        changed = {
            name: (value, now[name]) for name, value in self.acknowledged.items() if now.get(name, value) != value
        }
        assert not changed, f"acknowledged values have changed in {where}: {changed}"

    async def call(self, method, number, *arguments):
        earlier_adoptions = len(self._dropping_adoptions)
        try:
            before, after = await self.caller.call(method, number, *arguments)
        except OutcomeUnknown as error:
            has_met_adoption = len(self._dropping_adoptions) > earlier_adoptions
            if not (has_met_adoption and "its result is not kept" in str(error)):
                raise
            # New code has replayed the call, and its adoption has dropped the result. The call may
            # have changed its own order and the attributes, but all other orders stay.
            known = self.acknowledged.items()
            self.acknowledged = {
                name: each for name, each in known if name.partition(" of ")[2] not in ("", str(number))
            }
            return
        self._compare(before, "a command")
        self.acknowledged = json.loads(after)

    async def order(self):
        await self.call(self.shop.order, self._random.randrange(8), {"city": self._random.choice("ABCDEFG")})

    async def store_a_mistyped_value(self):
        """The cluster must be at version 16 or below, since later ones refuse the value."""
        for _ in range(100):  # these calls are checked
            await self.order()
        with suppress(TypeError):
            await self.call(self.shop.order, -1, {})

    async def read(self, name):
        self._compare(await self.nodes[name].read(self.shop.view), f"a read at {name}")

    async def _keep_calling(self):
        while self._traffic is not None:
            await self.order()
            if self._random.random() < 0.3:
                with suppress(UpgradePending):
                    await self.call(self.shop.cancel, self._random.randrange(8))
            with suppress(NodeStopped, Unavailable):
                self._compare(await self.caller.read(self.shop.view), "a read")
            await asyncio.sleep(self._random.random() * 0.2)

    def begin_traffic(self):
        self._traffic = asyncio.create_task(self._keep_calling())

    async def end_traffic(self):
        traffic, self._traffic = self._traffic, None
        if traffic is not None:
            await traffic

    async def check(self):
        """Check that every node serves from its own state, and has every acknowledged value."""
        await self.ready()
        await self.end_traffic()
        await self._until_empty(lambda node: node.status().rollout, "the rollout ends")
        await self.order()
        await asyncio.sleep(0.5)
        for name, node in self.nodes.items():
            await node.read_barrier()
            assert json.loads(node.state_machine.own_objects[0].view()) == self.acknowledged, name
            status = node.status()
            assert (status.failure, status.disputed_since, status.divergences) == (None, None, 0), name
