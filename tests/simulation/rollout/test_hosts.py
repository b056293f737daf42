"""Hosts that differ only in a settings module run one code version."""

from __future__ import annotations

import asyncio

import pytest

from replog.testing.shell import run
from tests.simulation.disks.support import virtual
from tests.simulation.rollout.programs import Release
from tests.simulation.rollout.service import Service


@virtual
async def test_two_of_three_hosts_serve_after_a_crash_of_all():
    async with Service(is_per_host=True) as service:
        leader, *followers = await service.by_role()
        status = service.nodes[leader].status()
        assert (status.per_host_files, status.rollout) == (("shop_settings.py",), "")
        await service.order()
        for name in service.names:
            service.kill(name)
        await service.deploy(Release(), *followers)
        await asyncio.wait_for(service.order(), 5)
        await service.check()


async def a_command_reads_the_settings():
    release = Release(price="getattr(shop_settings, 'PRICE', 119)")
    async with Service(release, is_per_host=True) as service:
        service.begin_traffic()
        for name in service.names:
            service.settings[name] += "PRICE = 121\n"
            await service.roll(release, name)
            await asyncio.sleep(1)
        await service.check()
        assert "121" in service.acknowledged.values()


@pytest.mark.long
def test_an_edit_of_the_settings_on_each_host_is_a_rollout():
    run(a_command_reads_the_settings(), seed=1)


async def three_releases_run_at_once():
    async with Service() as service:
        await service.roll(Release(price=120), "n1")
        await service.roll(Release(price=121), "n2")
        await asyncio.sleep(3)
        status = service.nodes["n3"].status()
        assert not status.per_host_files
        assert status.rollout.endswith("they differ in shop_program.py")


def test_three_releases_are_not_taken_for_three_hosts():
    run(three_releases_run_at_once(), seed=1)


@pytest.mark.long
@virtual
async def test_two_releases_on_two_voters_each_are_not_taken_for_hosts():
    async with Service(count=4) as service:
        await asyncio.sleep(1)
        await service.deploy(Release(price=200), "n3", "n4")
        await asyncio.sleep(3)
        await service.order()
        for name in service.names:
            await service.read(name)


@pytest.mark.long
@virtual
async def test_after_an_edit_on_one_host_any_two_hosts_serve():
    async with Service(is_per_host=True) as service:
        service.settings["n2"] += "LOG_LEVEL = 'debug'\n"
        await service.roll(Release(), "n2")
        for absent in service.names:
            await service.order()
            for name in service.names:
                service.kill(name)
            await service.deploy(Release(), *(name for name in service.names if name != absent))
            await asyncio.wait_for(service.order(), 10)
            await service.roll(Release(), absent)
            await service.read("n2")
