import asyncio
from contextlib import asynccontextmanager

import replog
from replog.objects import Counter, Queue
from replog.testing.shell import VirtualCluster

JOBS = Queue[int]()
EVALUATIONS = []


class Flags(replog.Replicated):
    def __init__(self, visits=None) -> None:
        self.visits = visits if visits is not None else Counter()
        self.flags: dict[str, int] = {}

    @replog.command
    def put(self, name: str, value: int) -> None:
        self.flags[name] = value

    @replog.query
    def all(self) -> dict[str, int]:
        EVALUATIONS.append("all")
        return self.flags

    @replog.query
    def get(self, name: str) -> int:
        EVALUATIONS.append(name)
        return self.flags[name]

    @replog.query
    def visit_count(self) -> int:
        return self.visits.get()

    @replog.query
    def now(self) -> float:
        return replog.now().timestamp()


FLAGS, VISITS = Flags(), Counter()


def objects():
    visits = Counter()
    return [Flags(visits), visits, Queue[int]()]


@asynccontextmanager
async def running(count=1, **options):
    """A cluster at the newest version, and a client. Its long ticks make the tests cheap."""
    times = {"tick_ms": 100, "heartbeat_ticks": 1, "election_timeout_ticks_min": 10, "election_timeout_ticks_max": 20}
    async with (
        VirtualCluster(objects, count=count, cluster_options=times, **options) as cluster,
        cluster.client() as client,
    ):
        await cluster.leader()
        await asyncio.sleep(1)
        await client.read_barrier()
        yield cluster, client


class Terms:
    """A leader's function that records who runs it."""

    def __init__(self):
        self.running, self.started, self.most = set(), [], 0

    def of(self, name):
        async def lead(lease):
            self.running.add(name)
            self.started.append((name, lease.token))
            self.most = max(self.most, len(self.running))
            try:
                await asyncio.Event().wait()
            finally:
                self.running.remove(name)

        return lead


def now():
    return asyncio.get_running_loop().time()
