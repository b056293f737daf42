"""`long_poll_condition`, `wall_clock_set` and `state_metrics` of an application's state machine."""

import asyncio

import pytest
from prometheus_client import generate_latest

import replog
from replog.errors import QueryFailed
from replog.system.wall_clock import unix_ms
from replog.testing.shell import VirtualCluster, run


class Ticks(replog.StateMachine, replog.LongPolling, replog.UsesWallClock, replog.HasMetrics):
    count = offset_ms = 0

    def apply(self, entry):
        self.count += 1
        return b"%d" % (entry.time + self.offset_ms)

    def wall_clock_set(self, offset_ms):
        self.offset_ms = offset_ms

    def query(self, request):
        return b"%d" % (self.count - int(request))

    def long_poll_condition(self, request):
        seen = int(request)
        return lambda: self.count > seen

    def state_metrics(self):
        raise RuntimeError("a mistake")

    def snapshot(self):
        return replog.BytesSnapshot(b"%d %d" % (self.count, self.offset_ms))

    def restore(self, source):
        self.count, self.offset_ms = map(int, source.read().split())


@pytest.mark.parametrize("is_embedded", [False, True])
def test_a_long_poll_ends_with_its_condition_its_time_limit_or_its_error(is_embedded):
    async def main():
        async with VirtualCluster(Ticks, count=1) as cluster, cluster.client() as client:
            access, clock = (
                cluster.nodes[await cluster.leader()] if is_embedded else client,
                asyncio.get_running_loop().time,
            )
            await client.read_barrier()
            began = clock()
            soon, never = (asyncio.ensure_future(access.long_poll(each)) for each in (b"0", b"5"))
            with pytest.raises((QueryFailed, ValueError)):
                await access.long_poll(b"nonsense")
            await asyncio.sleep(1)
            await client.propose(b"")

            assert (await soon, round(clock() - began)) == (b"1", 1)
            assert (await never, round(clock() - began)) == (b"-4", 2)

    run(main(), seed=1)


def test_commands_have_the_wall_clock_after_an_outage_and_failing_metrics_hide_no_others():
    async def main():
        async with VirtualCluster(Ticks, count=1) as cluster, cluster.client() as client:
            await cluster.stop()
            await asyncio.sleep(3600)
            await cluster.start()

            assert abs(int(await client.propose(b"")) - unix_ms()) < 200
            assert b'failures_total{hook="state_metrics"}' in b"".join(
                generate_latest(cluster.nodes["n1"].registry) for _ in range(2)
            )

    run(main(), seed=1)
