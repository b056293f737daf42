"""Under heavy traffic on a bounded state, the resources of every service's nodes level off.

No node restarts, since that would hide a leak. `SOAK_SECONDS` changes the length of the run.
"""

import asyncio
import itertools
import os
import shutil
import sys
from contextlib import ExitStack, suppress

import pytest

from replog.client import AdminClient
from replog.errors import ReplogError
from replog.server.local import LocalCluster
from tests import ROOT
from tests.soak import activity, traffic, usage
from tests.soak.usage import MIB, Usage

SECONDS = float(os.environ.get("SOAK_SECONDS", 1800))
APPS = {"kv": "kv", "sql": "sql", "events": "tests.soak.short_buckets:event_log", "objects": "tests.soak.shop:objects"}
SHORT_CYCLES = {
    "snapshot_bytes": 4 * MIB,
    "segment_bytes_max": 2 * MIB,
    "trailing_bytes": 2 * MIB,
    "cache_bytes": 4 * MIB,
    "backup_retention_seconds": 60,
}
"""With the defaults, the log and the backup would still be filling when the run ends."""
DISTURBANCE_SECONDS = 10
PROGRAM_SECONDS = 60


class Soak:
    """One service's cluster, with its traffic and its record."""

    def __init__(self, service, directory):
        self.service, self.directory = service, directory
        node = SHORT_CYCLES | {"backup_to": str(directory / "backup")}
        self.cluster = LocalCluster.create(
            str(directory / "nodes"), node=node, process={"app": APPS[service]}, secure=True
        )
        self.samples, self.rounds, self.leaders, self.backups = [], [], [], 0
        self.speeds = []

    async def start(self):
        self.cluster.start_all()
        await self.cluster.wait_serving()
        await self.cluster.wait_leader(120)
        await traffic.prepare(self.service, self.cluster)

    async def keep_loading(self):
        """Each program is killed, so it leaves sessions, locks and claims behind."""
        while True:
            command = (sys.executable, "-m", "tests.soak.traffic", self.service, self.cluster.directory)
            program = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout(PROGRAM_SECONDS):
                        async for line in program.stdout:
                            self.rounds.append((len(self.samples), int(line)))
                        raise AssertionError(f"the traffic of {self.service} has failed")
            finally:
                with suppress(ProcessLookupError):
                    program.kill()
                await program.communicate()

    async def keep_disturbing(self):
        for disturb in itertools.cycle((self._transfer_leadership, self._back_up, self._freeze)):
            await asyncio.sleep(DISTURBANCE_SECONDS)
            self.leaders.append(leader := await self.cluster.wait_leader(120))
            with suppress(ReplogError):  # an election may interfere; `check` counts the successes
                await disturb(leader)

    def _admin(self, name):
        return AdminClient(self.cluster.node(name).address, timeout=60, tls=self.cluster.certificate_files)

    async def _transfer_leadership(self, leader):
        async with self._admin(leader) as admin:
            await admin.transfer_leadership()

    async def _back_up(self, leader):
        (folder := self.directory / "copy").mkdir(exist_ok=True)
        async with self._admin(leader) as admin:
            await admin.create_backup(folder)
        shutil.rmtree(folder)
        self.backups += 1

    async def _freeze(self, leader):
        self.cluster.pause(leader)
        try:
            await self.cluster.wait_leader(60, among=[name for name in self.cluster.nodes if name != leader])
        finally:
            self.cluster.resume(leader)

    async def keep_measuring(self):
        speedometer = activity.Speedometer()
        while True:
            for name in self.cluster.nodes:
                assert self.cluster.is_running(name), f"{self.service}: {self.cluster.last_log_line(name)}"
            self.samples.append(usage.measure(self.cluster, self.directory / "backup"))
            await asyncio.sleep(2)
            self.speeds.append(speedometer.read())

    def rounds_by_third(self):
        thirds = [0, 0, 0]
        for sample, count in self.rounds:
            thirds[min(2, 3 * sample // len(self.samples))] += count
        return thirds

    def leader_changes(self):
        return sum(before != after for before, after in itertools.pairwise(self.leaders))

    def report(self):
        print(f"{self.service}: {self.leader_changes()} changes of the leader, {self.backups} backups")
        thirds = (usage.levels(self.samples), self.rounds_by_third(), activity.mean_by_third(self.speeds))
        for level, rounds, speed in zip(*thirds, strict=True):
            print(
                f"  {rounds:6} rounds at a machine speed of {speed:.0f}, memory {level.memory / MIB:.0f} MiB,"
                f" {level.descriptors:.0f} descriptors, {level.threads:.0f} threads,"
                f" disk {level.disk / MIB:.0f} MiB, backup {level.backup / MIB:.0f} MiB"
            )

    def check_activity(self):
        """A cluster that did nothing would level off too."""
        rounds = self.rounds_by_third()
        assert rounds[-1] > SECONDS / 30, self.service
        assert not activity.has_slowed_down(rounds, activity.mean_by_third(self.speeds)), self.service
        assert min(self.leader_changes(), self.backups) >= SECONDS / DISTURBANCE_SECONDS / 10, self.service
        assert self.samples[-1].backup, self.service


@pytest.mark.long
@pytest.mark.exhaustive
@pytest.mark.timeout(SECONDS + 600)
async def test_memory_descriptors_threads_and_disk_use_level_off(tmp_path, monkeypatch):
    monkeypatch.chdir(ROOT)  # the nodes and the traffic import this package
    # Twelve busy nodes share two cores, so a TLS handshake can take more than the usual second.
    monkeypatch.setattr("replog.server.local._STATUS_SECONDS", 30)
    soaks = [Soak(service, tmp_path / service) for service in APPS]
    with ExitStack() as clusters:
        for soak in soaks:
            clusters.enter_context(soak.cluster)
            await soak.start()
        async with asyncio.TaskGroup() as group:
            work = (each for soak in soaks for each in (soak.keep_loading, soak.keep_disturbing, soak.keep_measuring))
            tasks = [group.create_task(each()) for each in work]
            await asyncio.sleep(SECONDS)
            for task in tasks:
                task.cancel()
        for soak in soaks:
            await soak.cluster.disconnect()
            soak.report()

    for soak in soaks:
        soak.check_activity()
    rising = {soak.service: usage.still_rising(soak.samples, soak.rounds_by_third()) for soak in soaks}
    assert not any(rising.values()), rising


def half_an_hour(**growth):
    """Return samples that fill up in five minutes, then vary, and grow by this much a minute."""
    level = Usage(memory=300 * MIB, descriptors=120, threads=30, disk=60 * MIB, backup=20 * MIB)
    return [
        Usage(
            *(
                value * min(1, number / 150) * (1 + number % 7 / 50) + growth.get(name, 0) * number / 30
                for name, value in level._asdict().items()
            )
        )
        for number in range(900)
    ]


@pytest.mark.parametrize(
    "growth", [{}, {"memory": 2 * MIB}, {"descriptors": 2}, {"threads": 1}, {"disk": 2 * MIB}, {"backup": 2 * MIB}]
)
def test_the_check_tells_a_leak_from_a_filling_cache(growth):
    assert usage.still_rising(half_an_hour(**growth), [6000] * 3).keys() == growth.keys()


def test_more_traffic_explains_only_a_larger_backup():
    samples = half_an_hour(backup=2 * MIB, memory=2 * MIB)

    assert usage.still_rising(samples, [3000, 3000, 6000]).keys() == {"memory"}
    assert usage.still_rising(samples, [3000, 3000, 3100]).keys() == {"memory", "backup"}


@pytest.mark.parametrize(
    ("last_rounds", "last_speed", "slowed_down"),
    [(5800, 1000, False), (2700, 480, False), (2700, 1000, True), (1200, 480, True), (5800, 2100, True)],
)
def test_the_check_tells_a_slower_service_from_a_slower_machine(last_rounds, last_speed, slowed_down):
    assert activity.has_slowed_down([6000, 6000, last_rounds], [1000, 1000, last_speed]) == slowed_down
