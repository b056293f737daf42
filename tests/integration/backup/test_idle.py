"""An idle leader with a pending timer appends empty entries, which are rarely worth a file."""

import pytest

from replog.backup import Catalog
from replog.node.backup import shipper
from tests.integration.backup.support import pass_time, shipped
from tests.integration.cluster_of_nodes import nodes, until
from tests.unit.replica.harness import Register


class Alarm(Register):
    due = 3_600_000

    def wakes_at(self):
        return self.due

    def advance(self, time):
        if time >= self.due:
            self.due *= 2


@pytest.mark.parametrize("event", ["write", "timer", "snapshot", "limit", "stop"])
async def test_empty_entries_wait_for_a_reason_to_upload(event, tmp_path, monkeypatch):
    async with nodes(1, make_machine=Alarm, backup_to=tmp_path, backup_interval_seconds=0.01) as cluster:
        await shipped(node := await cluster.leader())
        monkeypatch.setattr(shipper, "IDLE_INTERVALS_MAX", 10**9)

        async def idle(seconds):
            """Wait for an entry at that later time, and for a round of uploads after it."""
            replica = node._group.started().replica
            later = replica.cluster_time + 1000 * seconds - 1
            pass_time(node, seconds)
            await until(lambda: replica.application.sessions.time >= later)
            now = node._group.clock()
            await until(lambda: node._shipper._tenure.complete_at > now)

        for _ in range(2):
            await idle(2)
        uploaded = node.status().backup.index
        for _ in range(3):
            await idle(2)
        assert Catalog(tmp_path).select().index == uploaded

        index = node.applied_index
        match event:
            case "write":
                await node.propose(b"command")
            case "timer":
                await idle(3600)
            case "snapshot":
                await node.take_snapshot()
            case "limit":
                monkeypatch.setattr(shipper, "IDLE_INTERVALS_MAX", 20)
            case "stop":
                await node.stop()
        await until(lambda: Catalog(tmp_path).select().index >= index)
