"""A bad release, the printed remedy and the corrected release leave what a plain model has."""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest

from replog.errors import IncompatibleSchema, ReplogError
from replog.testing.shell import run
from tests.simulation.disks.support import until
from tests.simulation.rollout.histories import CHANGES, IDIOMS, Model, Release
from tests.simulation.rollout.service import Service

pytestmark = pytest.mark.long
WAYS = ("alone", "one by one", "together", "a member is down")


class History(Service):
    def __init__(self, release, way, **options):
        super().__init__(release, 1 if way == "alone" else 3, **options)
        self.shop, self.way = self._load("", release.source)[0], way
        self.model = Model()

    async def order(self):
        for amount in self._random.sample(range(1, 5), 4):
            with suppress(LookupError):
                number = len(self.model.rows)
                self.model.order(number, amount, *await self.caller.call(self.shop.order, number, amount))

    async def compare(self):
        """Compare every node with the model, and return the attribute that a migration fills."""
        await self.order()
        await self._until_empty(lambda node: node.status().rollout, "the rollout ends")
        for name, node in self.nodes.items():
            await node.read_barrier()
            *view, tally = json.loads(await node.options(consistency="stale").read(self.shop.view))
            assert view == self.model.view(), name
            assert (node.failure, node.status().divergences) == (None, 0)
        return tally

    def _has_failed(self):
        return any("ZeroDivisionError" in (node.not_ready_reason() or "") for node in self.nodes.values())

    async def release(self, release):
        """Deploy as a supervisor does, which stops at a node that does not become ready."""
        groups = [self.names] if self.way == "together" else [[name] for name in self.names]
        if self.way == "a member is down" and "n3" in self.nodes:
            await self.stop("n3")
        for names in groups:
            await self.deploy(release, *names)
            await until(
                lambda names=names: (
                    not any(self.nodes[name].not_ready_reason() for name in names)
                    or (release.migration == "1 / 0" and self._has_failed())
                )
            )
            if release.migration == "1 / 0" and self._has_failed():
                return False
            await self.order()
        return True

    async def check_that_only_old_code_answers(self):
        if self.way == "one by one":
            await self.order()
        for node in self.nodes.values():
            for consistency in ("linearizable", "stale"):
                with suppress(ReplogError, TimeoutError):
                    view = await node.options(consistency=consistency, timeout=1).read(self.shop.view)
                    assert json.loads(view)[1] >= self.model.till - 6, "the unmigrated state is served"

    async def roll_back(self, good, bad):
        """Do what the errors say. Returns the version that the state has afterwards."""
        for _ in range(4):
            try:
                await self.release(good)
                break
            except IncompatibleSchema as error:
                print(advice := str(error))
            if paths := re.findall(r"add '(\S+)' to the setting `discard`", advice):
                self._node_options["discard"] = [*self._node_options.get("discard", ()), *paths]
            else:
                good = good.undoing(bad, int(re.search(r"migration\((\d+), previous=", advice)[1]))
        if any(path.endswith("=OPEN") for path in self._node_options.pop("discard", ())):
            self.model.reopen()
        return good.base + bool(good.migration)


async def history(changes, idiom="dataclass", way="alone", *, rolls_back=True, **node_options):
    good = bad = corrected = Release(idiom)
    for mistake, correction in map(CHANGES.get, changes):
        bad, corrected = replace(bad, **mistake), replace(corrected, **mistake | correction)
    async with History(good, way, **node_options) as service:
        await service.compare()
        if await service.release(bad):
            await service.compare()
        else:
            await service.check_that_only_old_code_answers()
        if rolls_back:
            corrected = replace(corrected, base=await service.roll_back(good, bad))
            assert await service.compare() is None
        await service.release(corrected)
        assert await service.compare() == (len(service.model.rows) if corrected.has_tally else None)
        await asyncio.sleep(0.5)
        for name in service.names:
            service.kill(name)
        await service.deploy(corrected, *service.names)
        await service.compare()


@pytest.mark.parametrize("change", CHANGES)
def test_each_change_is_rolled_back_and_corrected(change):
    run(history([change]), seed=1)


@pytest.mark.parametrize("idiom", IDIOMS)
def test_no_hook_recomputes_a_stored_value(idiom):
    run(history(["tax rate", "stricter hook", "filling migration"], idiom), seed=1)


@pytest.mark.parametrize("rolls_back", [True, False])
@pytest.mark.parametrize("way", WAYS[1:])
def test_the_old_and_the_corrected_release_can_each_follow_a_failed_migration(way, rolls_back):
    run(history(["failing migration"], way=way, rolls_back=rolls_back), seed=1)


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(n, marks=pytest.mark.exhaustive) for n in range(6, 50))])
def test_generated_histories(seed):
    random = Random(seed)
    migrations = [name for name in CHANGES if "migration" in name]
    changes = random.sample([name for name in CHANGES if name not in migrations], random.randint(1, 3))
    changes += random.sample(migrations, random.randint(0, 1))
    print(arguments := (changes, random.choice(list(IDIOMS)), random.choice(WAYS[1:])))
    run(history(*arguments), seed=seed)


async def all_nodes_stop_with_commands_in_flight(change="converting migration"):
    good = Release("dataclass")
    mistake, correction = CHANGES[change]
    async with History(good, "together") as service:
        await asyncio.sleep(0.5)
        leader, *followers = await service.by_role()
        await service.stop(*followers)
        call = asyncio.ensure_future(service.nodes[leader].call(service.shop.order, 99, 1))
        await asyncio.sleep(0.01)
        await service.stop(leader)
        await asyncio.gather(call, return_exceptions=True)

        await service.deploy(replace(good, **mistake), leader, followers[0])
        await asyncio.sleep(3)
        await service.release(replace(good, **mistake | correction))

        await service.compare()


@pytest.mark.parametrize("change", ["converting migration", "failing migration"])
def test_new_code_applies_no_command_in_flight_before_its_migration(change):
    run(all_nodes_stop_with_commands_in_flight(change), seed=1)
