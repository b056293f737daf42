"""`changes`: programs follow the log of whole clusters, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest

import replog
from replog.client import follow
from replog.errors import HistoryCompacted, IndexUnknown, NodeStopped, ReplogError, Unavailable, UnknownCall
from replog.node.handlers import session
from replog.objects import Counter
from replog.objects.changes import Changes
from replog.testing.shell import VirtualCluster, run
from replog.types import LogIndex, Page
from tests.integration.served_node import ServedNode, served, until
from tests.unit.objects.samples import Accounts, Flags, Payment
from tests.unit.replica.harness import Register


async def take(changes: Changes, count: int) -> list[str]:
    return [str(await anext(changes)) for _ in range(count)]


@pytest.mark.long
def test_every_node_and_client_gives_the_calls_in_a_readable_form() -> None:
    async def main() -> None:
        async with VirtualCluster(lambda: [Flags(), Accounts()]) as cluster, cluster.client() as client:
            flags, accounts, node = Flags(), Accounts(), cluster.nodes["n1"]
            ours, of_client, of_flags = node.changes(), client.changes(flags, accounts), client.changes(flags)
            async with client.lock("nobody sees this"):
                await client.call(flags.put, "dark", on=True)
                await client.call(accounts.pay, "ann", Payment(3))
                with pytest.raises(KeyError):
                    await client.call(accounts.move, "carl", "bob")
                await client.call(flags.put, "dark", False)

            calls = await take(ours, 3)

            assert calls[0] == "Flags.put(name='dark', on=True)"
            assert calls[1].startswith("Accounts.pay(")
            assert "Payment(amount=3" in calls[1]
            assert await take(of_client, 3) == calls
            assert await take(of_flags, 2) == [calls[0], calls[2]]
            for each in cluster.nodes.values():
                assert await take(each.changes(since=0), 3) == calls
            with pytest.raises(TypeError, match="objects"):
                client.changes(Flags)  # type: ignore[arg-type]
            with pytest.raises(TypeError, match="since"):
                node.changes(since=-1)

    run(main(), seed=1)


@pytest.mark.long
def test_who_follows_an_object_that_the_cluster_lacks_is_told_what_it_has() -> None:
    async def main() -> None:
        async with VirtualCluster(lambda: [Flags(), Accounts()]) as cluster, cluster.client() as client:
            await client.call(Flags().put, "dark", True)
            for user in (client, *cluster.nodes.values()):
                for since in (None, 0):
                    with pytest.raises(UnknownCall, match=r"'Counter'; there are: Accounts, Flags\. .*named"):
                        async with asyncio.timeout(1.0):
                            await take(user.changes(Flags(), Counter(), since=since), 1)

            cluster.kill(await cluster.leader())
            with pytest.raises(UnknownCall):
                await take(client.changes(Counter(), since=0), 1)

        async with VirtualCluster(Register, count=1) as cluster, cluster.client() as client:
            with pytest.raises(UnknownCall, match="there are: none"):
                await take(client.changes(Flags()), 1)

    run(main(), seed=9)


@pytest.mark.long
def test_who_follows_an_object_that_one_member_has_after_an_upgrade_waits_for_the_others() -> None:
    objects: list[type[replog.Replicated]] = [Flags]

    async def main() -> None:
        async with VirtualCluster(lambda: [each() for each in objects]) as cluster, cluster.client() as client:
            await client.call(Flags().put, "dark", True)
            cluster.network.part(["n3"], ["n1", "n2"])
            objects.append(Counter)
            await cluster.restart("n1")
            await cluster.advance(2.0)
            with cluster.machine("c1"):
                clients = [cluster.client([address], follow_leader=False) for address in cluster.addresses.values()]
                reading = [asyncio.create_task(take(each.changes(Counter(), since=0), 1)) for each in clients]
            await cluster.advance(1.0)
            cluster.heal()
            await cluster.advance(1.0)
            await cluster.restart("n2")
            await cluster.restart("n3")
            await cluster.advance(1.0)

            await client.call(Counter().inc)

            assert await asyncio.gather(*reading) == [["Counter.inc()"]] * 3
            with cluster.machine("c1"):
                await asyncio.gather(*(each.close() for each in clients))

    run(main(), seed=9)


@pytest.mark.long
def test_a_reader_misses_nothing_and_gets_nothing_twice_while_leaders_die() -> None:
    async def main() -> None:
        async with VirtualCluster(Register) as cluster, cluster.client(timeout=30.0) as client:
            seen: list[bytes] = []

            async def read() -> None:
                async for change in client.changes(since=0):
                    seen.append(change.command)  # noqa: PERF401 - it never ends

            async def write(writer: int) -> None:
                for number in range(50):
                    await client.propose(b"%d %d" % (writer, number))
                    await cluster.advance(0.1)

            reading = asyncio.create_task(read())
            writing = asyncio.gather(*(write(writer) for writer in range(4)))
            for _ in range(3):
                await cluster.advance(1.0)
                leader = await cluster.leader()
                cluster.kill(leader)
                await cluster.advance(0.5)
                await cluster.start(leader)
            await writing
            await cluster.advance(1.0)
            reading.cancel()

            machines: Any = [node.state_machine for node in cluster.nodes.values()]
            (commands,) = {tuple(machine.commands) for machine in machines}
            assert tuple(seen) == commands
            assert len(seen) == 200

    run(main(), seed=3)


@pytest.mark.long
def test_a_reader_that_comes_too_late_reads_the_state_and_goes_on_from_its_index() -> None:
    async def main() -> None:
        options = {"trailing_entries": 0, "segment_bytes_max": 64 * 1024, "cache_bytes": 16 * 1024}
        async with VirtualCluster(Flags, node_options=options) as cluster, cluster.client() as client:
            flags = Flags()
            for _ in range(4):
                await asyncio.gather(*(client.call(flags.put, f"{number}" * 500, True) for number in range(100)))
                for node in cluster.nodes.values():
                    await node.take_snapshot()

            for user in (client, *cluster.nodes.values()):
                with pytest.raises(HistoryCompacted) as gone:
                    await take(user.changes(since=0), 1)
                assert await take(user.changes(flags, since=gone.value.oldest), 1)
                is_on, index = await user.read_with_index(flags.get, "dark")
                assert not is_on
                later = user.changes(flags, since=index)
                await client.call(flags.put, "dark", True)
                assert await take(later, 1) == ["Flags.put(name='dark', on=True)"]
                await client.call(flags.put, "dark", False)

    run(main(), seed=4)


def test_a_reader_learns_that_the_log_is_not_the_one_it_has_followed() -> None:
    async def main() -> None:
        async with VirtualCluster(Register) as cluster, cluster.client() as client:
            await client.propose(b"a")
            for user in (client, *cluster.nodes.values()):
                with pytest.raises(IndexUnknown, match="index 5000 is beyond the end") as unknown:
                    await take(user.changes(since=LogIndex(5_000)), 1)
                assert unknown.value.newest < 5_000

    run(main(), seed=4)


@pytest.mark.long
def test_a_reader_may_go_on_at_a_node_that_is_behind() -> None:
    async def main() -> None:
        async with VirtualCluster(Register) as cluster, cluster.client() as client:
            leader = await cluster.leader()
            behind = next(name for name in cluster.names if name != leader)
            cluster.cut(behind)
            with cluster.machine("c1"):
                await client.propose_many([b"a"] * 10)
            since = cluster.nodes[leader].applied_index
            assert cluster.nodes[behind].applied_index < since
            reading = asyncio.create_task(take(cluster.nodes[behind].changes(since=LogIndex(since)), 1))
            await cluster.advance(10.0)
            cluster.heal()
            await cluster.advance(5.0)

            await client.propose(b"new")

            assert await reading == ["b'new'"]

    run(main(), seed=4)


@pytest.mark.long
def test_a_follower_that_gets_a_snapshot_tells_its_readers_what_they_miss() -> None:
    async def main() -> None:
        options = {"trailing_entries": 0, "segment_bytes_max": 64 * 1024, "cache_bytes": 1}
        async with VirtualCluster(Register, node_options=options) as cluster, cluster.client() as client:
            leader = await cluster.leader()
            cut = next(name for name in cluster.names if name != leader)
            reader = cluster.nodes[cut].changes()
            cluster.cut(cut)
            waiting = asyncio.create_task(take(reader, 1))
            await cluster.advance(10.0)  # its connections are given up, and what was on its way is lost
            with cluster.machine("c1"):
                for number in range(4):
                    await client.propose_many([b"%d" % number * 1_000] * 100)
                    for name in sorted({*cluster.names} - {cut}):
                        await cluster.nodes[name].read_barrier()
                        await cluster.nodes[name].take_snapshot()
            cluster.heal()

            with pytest.raises(HistoryCompacted) as gone:
                await waiting

            assert gone.value.since == reader.index
            again = cluster.nodes[cut].changes(since=gone.value.oldest)
            await client.propose(b"new")
            while await take(again, 1) != ["b'new'"]:
                assert again.index > gone.value.oldest

    run(main(), seed=5)


def test_a_reader_ends_with_its_node_and_a_client_goes_on_with_another_one() -> None:
    async def main() -> None:
        async with VirtualCluster(Register) as cluster, cluster.client() as client:
            leader = await cluster.leader()
            ours = asyncio.create_task(take(cluster.nodes[leader].changes(), 1))
            theirs = asyncio.create_task(take(client.changes(), 1))
            await cluster.advance(1.0)
            await cluster.stop(leader)

            with pytest.raises(NodeStopped):
                await ours
            await client.propose(b"a")
            assert await theirs == ["b'a'"]

    run(main(), seed=6)


def test_reads_that_end_with_their_client_or_deadline_are_told_nothing_of_writes() -> None:
    async def main() -> None:
        async with VirtualCluster(Register) as cluster:
            client = cluster.client(timeout=2.0)
            await client.propose(b"a")
            following = asyncio.create_task(take(client.changes(reconnect=False), 1))
            await cluster.advance(1.0)
            await client.close()
            with pytest.raises(Unavailable, match=r"^changes: this client was closed$"):
                await following

            cluster.kill(await cluster.leader())
            cluster.kill(next(iter(cluster.nodes)))
            async with cluster.client(timeout=2.0) as client:
                with pytest.raises(ReplogError) as unanswered:
                    await client.query(b"a")
                assert "appended" not in str(unanswered.value)

    run(main(), seed=6)


@pytest.mark.long
def test_a_client_leaves_a_node_that_is_cut_off_and_has_no_news() -> None:
    async def main() -> None:
        async with VirtualCluster(Register) as cluster:
            leader = await cluster.leader()
            with cluster.machine("c1"):
                reader, writer = cluster.client(), cluster.client()
                theirs = asyncio.create_task(take(reader.changes(), 1))
                await cluster.advance(1.0)
                others = [name for name in cluster.names if name != leader]
                cluster.network.part([leader], others)
                await writer.propose(b"a")
                async with asyncio.timeout(10.0):
                    assert await theirs == ["b'a'"]
                cluster.kill(others[0])
                cluster.kill(others[1])
                lost = asyncio.create_task(take(reader.changes(since=LogIndex(100), reconnect=False), 1))
                with pytest.raises(replog.ReplogError):
                    await lost
                await reader.close()
                await writer.close()

    run(main(), seed=7)


@pytest.mark.long
def test_hundreds_of_readers_share_pages_and_keep_nobody_from_writing() -> None:
    async def main() -> None:
        async with VirtualCluster(Register) as cluster, cluster.client() as client:
            node = cluster.nodes[await cluster.leader()]
            pages: dict[int, Page] = {}
            follow = node.follow

            async def counted(since: int, objects: Sequence[str] = ()) -> Page:
                page = await follow(since, objects)
                pages[id(page)] = page
                return page

            node.follow = counted  # type: ignore[method-assign]
            readers = [asyncio.create_task(take(node.changes(), 100)) for _ in range(300)]
            await asyncio.sleep(0)
            for number in range(100):
                await client.propose(b"%d" % number)

            assert {tuple(each) for each in await asyncio.gather(*readers)} == {
                tuple(f"b'{number}'" for number in range(100))
            }
            assert len(pages) < 50, "who waits in a crowd gets many changes at once"

    run(main(), seed=8)


class Follower(ServedNode):
    """Has one page for all, or none."""

    page: Page | None = None
    asked = 0

    async def applied_page(self, since: int, seconds: float) -> Page:
        self.asked += 1
        if self.page is None:
            await asyncio.sleep(seconds)
        return self.page or Page([], since)


async def test_readers_that_wait_hold_up_no_commands_and_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "WAIT_SECONDS", 0.1)
    monkeypatch.setattr(session, "LONG_POLLS_MAX", 10)
    monkeypatch.setattr(session, "SESSION_REQUESTS_MAX", 5)
    node = Follower("n1")
    async with served(node) as client:
        readers: Sequence[asyncio.Task[Any]] = [
            asyncio.create_task(take(client.changes(since=LogIndex(1), reconnect=False), 1)) for _ in range(10)
        ]
        await until(lambda: node.asked == 10)

        assert await client.propose(b"a") == b"did a"
        client.timeout = 0.05
        with pytest.raises(replog.Busy, match="long polls"):
            await take(client.changes(since=LogIndex(1), reconnect=False), 1)
        for reader in readers:
            reader.cancel()
        await asyncio.gather(*readers, return_exceptions=True)


async def test_a_page_of_the_wrong_shape_ends_the_reader_and_not_the_client() -> None:
    node = Follower("n1")
    node.page = Page([], 3)
    async with served(node) as client:
        with pytest.raises(Unavailable, match="inconsistent page"):
            await take(client.changes(since=LogIndex(7), reconnect=False), 1)
        assert await client.propose(b"a") == b"did a"
