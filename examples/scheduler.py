"""A scheduler on three machines. The elected one runs the jobs, and another takes over if it dies.

With replog installed:

    all="n1=127.0.0.1:7001 n2=127.0.0.1:7002 n3=127.0.0.1:7003"
    for i in 1 2 3; do python scheduler.py n$i $all & done
"""

import asyncio
import sys
import time

import replog

JOBS = {"collect": 1, "report": 5}
"""The interval of each job, in seconds."""


class Runs(replog.Replicated):
    """Records the latest run of each job, so that no run starts twice across a failover."""

    def __init__(self) -> None:
        self.newest: dict[str, int] = {}

    @replog.command
    def begin(self, job: str, run: int) -> bool:
        is_new = run > self.newest.get(job, 0)
        if is_new:
            self.newest[job] = run
        return is_new


async def main(name: str, addresses: dict[str, str]) -> None:
    runs = Runs()
    cluster = replog.ClusterConfig(cluster_id="scheduler", initial_members=addresses)
    # `insecure` lets every local process in. In production, pass `certificates`.
    config = replog.NodeConfig(node_id=name, data_dir=name, bind_address=addresses[name], insecure=True)
    async with replog.Node(cluster, config, runs) as node:
        async for leading in node.election("scheduler", ttl=5):
            while leading:
                for job, seconds in JOBS.items():
                    run = int(time.time() / seconds)
                    if await node.call(runs.begin, job, run):
                        print(f"{name} runs {job} {run}", flush=True)  # do the work here
                await asyncio.sleep(0.1)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], dict(member.split("=") for member in sys.argv[2:])))
