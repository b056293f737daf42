"""What an owner does, with a real thread, while a follower's append is being written."""

import asyncio
import threading
from contextlib import asynccontextmanager

from replog.errors import StorageFailed
from replog.raft.messages import AppendEntries, Heartbeat, HeartbeatReply, VoteReply, VoteRequest
from tests.integration.cluster_of_nodes import until
from tests.unit.node.test_owner import acknowledged, running
from tests.unit.replica.harness import LocalCluster


class Follower:
    """`n2`, whose writes wait until `gate` is set."""

    def __init__(self, cluster, owner, sent):
        self.owner, self.sent, self.leader = owner, sent, cluster["n1"]
        self.gate, self.writes, self.error = threading.Event(), [], None
        storage = cluster["n2"].storage
        self._persist, storage.persist = storage.persist, self.persist

    def persist(self, write):
        self.gate.wait(20)
        self.writes.append(write)
        if self.error:
            raise self.error
        self._persist(write)

    async def receive(self, message):
        self.owner.receive([message])
        await asyncio.sleep(0)

    async def append(self, command=b"a"):
        """Receive one more entry, and return its index."""
        self.leader.inputs.groups.append(([command], "caller", None))
        (message,) = (each for each in self.leader.turn() if isinstance(each, AppendEntries) and each.target == "n2")
        await self.receive(message)
        return message.entries.last_index

    async def answers_heartbeats(self):
        count = len(self.sent.messages)
        await self.receive(Heartbeat(source="n1", target="n2", term=1, committed_index=0))
        return HeartbeatReply in map(type, self.sent.messages[count:])


@asynccontextmanager
async def writing(is_concurrent=True, **settings):
    cluster = LocalCluster(**settings)
    cluster["n2"].storage._replog_is_concurrent = is_concurrent
    cluster.elect()
    cluster.tick(2)
    async with running(cluster["n2"], "thread") as (owner, sent, _):
        follower = Follower(cluster, owner, sent)
        try:
            yield follower, await follower.append()
        finally:
            follower.gate.set()


async def test_appends_that_arrive_during_a_sync_share_the_next_and_its_acknowledgement():
    async with writing() as (follower, first):
        for _ in range(3):
            last = await follower.append()
        assert await follower.answers_heartbeats()
        assert not acknowledged(follower.sent)

        follower.gate.set()
        await until(lambda: last in acknowledged(follower.sent))

        assert [len(write.frames) for write in follower.writes] == [1, 3]
        assert acknowledged(follower.sent) == [first, last]


async def test_no_turn_runs_while_a_custom_storage_writes():
    async with writing(is_concurrent=False) as (follower, _):
        assert not await follower.answers_heartbeats()


async def test_a_node_takes_no_input_while_too_much_is_unsynced():
    async with writing(turn_bytes_max=65_536) as (follower, _):
        await follower.append(bytes(40_000))
        assert await follower.answers_heartbeats()

        await follower.append(bytes(40_000))
        assert not await follower.answers_heartbeats()


async def test_a_vote_is_written_after_the_queued_appends():
    async with writing() as (follower, _):
        last = await follower.append()
        await follower.receive(
            VoteRequest(source="n3", target="n2", term=2, last_index=last, last_term=1, transfer=True)
        )
        assert not follower.sent.messages

        follower.gate.set()
        await until(lambda: VoteReply in map(type, follower.sent.messages))

        assert [write.hard_state is not None for write in follower.writes] == [False, False, True]


async def test_nothing_is_written_or_acknowledged_after_a_failed_sync():
    async with writing() as (follower, _):
        await follower.append()
        follower.error = StorageFailed("fdatasync failed")

        follower.gate.set()
        await until(lambda: follower.owner.has_ended)

        assert follower.owner.failure is follower.error
        assert (len(follower.writes), acknowledged(follower.sent)) == (1, [])
