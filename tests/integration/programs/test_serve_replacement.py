"""All machines of a cluster with TLS are replaced under traffic, as `replog serve` processes."""

import asyncio
from contextlib import asynccontextmanager
from itertools import count, pairwise

import pytest

from replog import ReplogClient
from replog.client.admin import AdminClient
from replog.errors import ReplogError
from replog.kv import KeyValueClient
from replog.server.local import free_ports
from tests.compat.releases import RELEASES, extract, release_id
from tests.integration.programs.test_serve_joining import has_voters, processes

pytestmark = [pytest.mark.long, pytest.mark.slow]

__all__ = ["processes"]

REPLACEMENTS = [
    # The old machine, the new one, its node id, and what happens first.
    ("n1", "n4", "n4", "stop"),
    ("n2", "n2", "n5", "kill"),
    ("n3", "n6", "n3", "start"),
    ("n4", "n4", "n4", "kill"),
    ("n2", "n7", "n5", "kill"),
    ("n6", "n8", "n8", "start"),
]


async def is_ready(processes, machine):
    async with AdminClient(processes.addresses[machine], tls=processes.admin) as admin:
        try:
            return (await admin.health())[1]
        except ReplogError:
            return False


async def until_ready(processes, machine):
    async with asyncio.timeout(120):
        while not await is_ready(processes, machine):
            await asyncio.sleep(0.1)


async def test_all_machines_are_replaced_twice_without_a_command_or_a_lost_write(processes):
    processes.addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(8), 1)}
    ids, disks, acknowledged = {}, count(), []

    def launch(machine, node_id, seeds):
        ids[machine] = node_id
        settings = {"expected_size": "3", "dead_member_seconds": "10", "poll_us": "0", "snapshot_entries": "500"}
        join = ",".join(processes.addresses[each] for each in seeds)
        processes.serve(machine, node_id=node_id, data_dir=f"disk {next(disks)}", join=join, **settings)

    async def write(store, writer):
        for number in count():
            key = b"%d-%d" % (writer, number)
            await store.put(key, key)
            acknowledged.append(key)
            await asyncio.sleep(0.02)

    async def replace(old, new, node_id, first):
        if first == "start":
            launch(new, node_id, [*processes.running])
            await (processes.logs(new, "is a member at") if node_id == ids[old] else until_ready(processes, new))
        if first != "kill":
            processes.running[old].terminate()
            await asyncio.to_thread(processes.running[old].wait, 60)
        processes.kill(old)
        if first != "start":
            launch(new, node_id, [*processes.running])
        await until_ready(processes, new)

    for name in ("n1", "n2", "n3"):
        launch(name, name, ["n1", "n2", "n3"])
    for name in ("n1", "n2", "n3"):
        await until_ready(processes, name)
    client = ReplogClient([*processes.addresses.values()], tls=processes.admin, timeout=60)
    async with KeyValueClient(client) as store:
        async with asyncio.TaskGroup() as tasks:
            writers = [tasks.create_task(write(store, writer)) for writer in range(4)]
            for replacement in REPLACEMENTS:
                before = len(acknowledged)
                await replace(*replacement)
                async with asyncio.timeout(60):
                    while len(acknowledged) < before + 50:
                        await asyncio.sleep(0.1)
            for writer in writers:
                writer.cancel()

        status = await processes.until("n8", lambda status: len(status["membership"]["members"]) == 3)
        assert has_voters(3)(status)
        assert status["membership"]["voters"] == ["n4", "n5", "n8"]
        stored = {each.key: (each.value, each.version) async for each in store.scan()}
    assert [key for key in acknowledged if stored.get(key) != (key, 1)] == []


def launch_group(processes, names, seeds, **options):
    for name in names:
        join = ",".join(processes.addresses[each] for each in seeds)
        processes.serve(name, join=join, expected_size="3", poll_us="0", **options)


async def terminate(processes, *names):
    for name in names:
        processes.running[name].terminate()
    for name in names:
        assert await asyncio.to_thread(processes.running[name].wait, 60) == 0
        processes.kill(name)


@asynccontextmanager
async def traffic(processes, machines):
    """Write and read through a client that knows only `machines`. No call may fail.

    Yields a function that waits for some more calls.
    """
    acknowledged = []

    async def call(store, writer):
        for number in count():
            key = b"%d-%d" % (writer, number)
            await store.put(key, key)
            acknowledged.append(key)
            assert (await store.get(key)).value == key
            await asyncio.sleep(0.05)

    async def advances():
        before = len(acknowledged)
        async with asyncio.timeout(60):
            while len(acknowledged) < before + 30:
                await asyncio.sleep(0.1)

    async with KeyValueClient(
        ReplogClient([processes.addresses[each] for each in machines], tls=processes.admin)
    ) as store:
        async with asyncio.TaskGroup() as tasks:
            callers = [tasks.create_task(call(store, writer)) for writer in range(3)]
            await advances()
            yield advances
            await advances()
            for caller in callers:
                caller.cancel()
        stored = {each.key: (each.value, each.version) async for each in store.scan()}
    assert [key for key in acknowledged if stored.get(key) != (key, 1)] == []


async def test_two_blue_green_replacements_fail_no_call(processes):
    processes.addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(9), 1)}
    groups = [["n1", "n2", "n3"], ["n4", "n5", "n6"], ["n7", "n8", "n9"]]
    launch_group(processes, groups[0], groups[0], dead_member_seconds="10")
    for name in groups[0]:
        await until_ready(processes, name)

    async with traffic(processes, groups[0]) as advances:
        for blue, green in pairwise(groups):
            launch_group(processes, green, blue + green, dead_member_seconds="10")
            for name in green:
                await until_ready(processes, name)
            await advances()
            assert (await processes.until(green[0], bool))["membership"]["voters"] == blue

            await terminate(processes, *blue)

            assert (await processes.until(green[0], bool))["membership"]["voters"] == green

    await processes.until("n9", lambda status: sorted(status["membership"]["members"]) == groups[2])


@pytest.mark.parametrize("release", RELEASES[-1:], ids=release_id)
async def test_an_upgrade_by_replacing_machines_leaves_three_running_voters(processes, release):
    processes.addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(6), 1)}
    old, new = ["n1", "n2", "n3"], ["n4", "n5", "n6"]
    launch_group(processes, old, old, tree=extract(release, processes.directory / "release", ["replog"]))
    for name in old:
        await until_ready(processes, name)
    leader = (await processes.until("n1", lambda status: status["leader"]))["leader"]

    async with traffic(processes, old + new):
        for outgoing, incoming in zip(sorted(old, key=lambda name: name == leader), new, strict=True):
            launch_group(processes, [incoming], old + new)
            await until_ready(processes, incoming)
            await terminate(processes, outgoing)

    await processes.until("n6", lambda status: status["membership"]["voters"] == new)


async def test_a_flag_turns_replacement_off(processes):
    seed = processes.addresses["n1"]
    processes.serve("n1", "--no-auto-replace", join=seed, expected_size="1")
    await processes.until("n1", has_voters(1))

    processes.serve("n2", node_id="n1", join=seed)

    await processes.logs("n2", "replog member update n1")
