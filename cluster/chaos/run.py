"""``python -m cluster chaos``: checks the guarantees on real processes under faults.

Clients read and write throughout, while faults follow a seeded schedule. Then everything
is healed, the cluster must make progress in a limited time, and the clients stop. Finally the
states of the nodes and the histories of the clients are checked. The run passes only if

1. every history is linearizable, those with transactions, leases and watches too, and no write's
   log index contradicts real time;
2. every node has every acknowledged write, no phantom value, and the same state as the
   others at the same revision;
3. no process ended by itself, failed to start, or logged an error that no fault explains, and no
   term had two leaders;
4. after healing, every node caught up and clients were served, within `PROGRESS_SECONDS_MAX`.

Without root or iproute2 the nodes run on the loopback, and the faults of the network are left out.
"""

from __future__ import annotations

import asyncio
import re
import statistics
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Final

from cluster.chaos.checks import HistoryChecker, State, check_states, read_state
from cluster.chaos.faults import Injector
from cluster.chaos.network import Network
from cluster.chaos.nodes import ChaosNodes
from cluster.chaos.report import ChaosReport
from cluster.chaos.schedule import KINDS, Episode, generate_schedule
from cluster.chaos.users.clients import Workload
from cluster.chaos.users.store import StoreUsers
from replog.errors import OperatorError, ReplogError
from replog.kv.client import KeyValueClient
from replog.types import NodeId

PROGRESS_SECONDS_MAX: Final = 30.0
PROGRESS_ANSWERS: Final = 50
QUIET_SECONDS: Final = 2.0
"""How long to watch for elections after healing. There should be none."""
RECOVERY_RESPONSES: Final = 30
RECOVERY_SECONDS_MAX: Final = 15.0
"""How many responses to wait for before a non-overlapping episode, and for how long.

Otherwise a slow machine would get the next fault before it has recovered, and a cluster that never
serves tests nothing.
"""
_FINAL_OPERATIONS: Final = 10
_NEWS_SECONDS: Final = 5.0
_ALARMS: Final = re.compile(
    r"Traceback \(most recent call last\)| CRITICAL |AssertionError|[Dd]iverge"
    r"| ERROR (?!\S+: (?:this node has failed, and |cannot repair .*(?:no answer from |waiting for an election)))"
)
"""Log messages that no injected fault justifies. A failing disk may stop a node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChaosOptions:
    seconds: float
    seed: int
    nodes: int = 3
    clients: int = 5
    rate: float = 60.0
    """The maximum operations per second per client."""
    kinds: tuple[str, ...] = KINDS
    left_out: dict[str, str] = field(default_factory=dict)
    """Kinds that cannot be injected here, and why."""
    plant: str = ""
    """A bug injected into the nodes, to test the checkers."""
    storage: str = "memory"
    """The engine of the key-value store."""


class Chaos:
    """One run in `directory`, which must be new. The caller keeps it if the run failed.

    `say` is called with a line for each thing that happens.
    """

    def __init__(
        self, options: ChaosOptions, directory: str, network: Network | None, say: Callable[[str], None]
    ) -> None:
        self._options = options
        self._started = time.monotonic()
        self._say_to = say
        self._histories = Path(directory) / "histories"
        self._histories.mkdir(parents=True)
        self._directory = directory
        self.nodes = ChaosNodes(
            directory, options.nodes, network, self._say, plant=options.plant, storage=options.storage
        )
        self._injector = Injector(self.nodes)
        self._checker = HistoryChecker()
        self._workload = Workload(
            lambda: self.nodes.addresses,
            self.nodes.cluster.cluster_id,
            clients=options.clients,
            rate=options.rate,
            chance=Random(f"clients {options.seed}"),
            directory=self._histories,
            on_segment=self._checker.take,
        )
        self._store_users = StoreUsers(
            lambda: self.nodes.addresses,
            self.nodes.cluster.cluster_id,
            clock=lambda: time.monotonic() - self._started,
            chance=Random(f"store {options.seed}"),
            directory=self._histories,
            on_history=self._checker.take,
        )
        self._episodes = generate_schedule(
            options.seed, options.seconds, [kind for kind in options.kinds if kind not in options.left_out]
        )
        self._states: dict[NodeId, State] = {}
        self._progress_seconds: float | None = None
        self._quiet_elections = 0
        self._recoveries: list[float] = []
        """Seconds from the end of each episode to `RECOVERY_RESPONSES` answers."""
        self._fault_seconds = 0.0

    async def run(self) -> ChaosReport:
        """Perform the run. Violations are returned in the report's `failures`, not raised.

        Cancellation kills every node.
        """
        complete = False
        try:
            self._checker.start()
            await self.nodes.start_all()
            self._say(
                f"{len(self.nodes.ids)} nodes are running, {self.nodes.leader()} leads; {len(self._episodes)} faults"
                " scheduled"
            )
            self._workload.start()
            self._store_users.start()
            await self._inject_faults()
            await self._heal()
            await self._demand_progress()
            await self._watch_quiet()
            await asyncio.gather(self._workload.stop(), self._store_users.stop())
            await self._read_states()
            self._say("checking the remaining histories")
            await self._checker.finish()
            complete = True
        except (ReplogError, TimeoutError, OSError) as error:
            self.nodes.fail(f"{type(error).__name__}: {error}")
        finally:
            await self._store_users.abandon()
            await self._checker.abandon()
            await self.nodes.close()
        if complete:
            self._read_logs()
        return self._report()

    def _say(self, line: str) -> None:
        self._say_to(f"{time.monotonic() - self._started:7.2f} s  {line}")

    # --- Phases

    async def _inject_faults(self) -> None:
        began = time.monotonic()
        news = asyncio.create_task(self._report_news())
        tasks: list[asyncio.Task[None]] = []
        late = 0.0
        """How far the schedule is behind, in seconds, because no client was served."""
        try:
            for episode in self._episodes:
                await asyncio.sleep(max(0.0, began + late + episode.at - time.monotonic()))
                tasks = _still_running(tasks)
                if not episode.overlaps:
                    late += await self._wait_recovered(tasks)
                    tasks = []
                is_late = time.monotonic() + episode.seconds > began + self._options.seconds
                if is_late and self._injector.injected:  # a run without any fault would show nothing
                    break
                tasks.append(asyncio.create_task(self._injector.inject(episode)))
            await asyncio.sleep(max(0.0, began + self._options.seconds - time.monotonic()))
            await asyncio.gather(*tasks)
        finally:
            news.cancel()
            for task in tasks:
                task.cancel()
            await asyncio.gather(news, *tasks, return_exceptions=True)
            self._fault_seconds = time.monotonic() - began

    async def _wait_recovered(self, tasks: Sequence[asyncio.Task[None]]) -> float:
        """Wait until all faults are healed, killed nodes run, and clients are served again.

        Returns how many seconds that took.
        """
        began = time.monotonic()
        await asyncio.gather(*tasks)
        try:
            self._recoveries.append(await self._workload.wait_answered(RECOVERY_RESPONSES, RECOVERY_SECONDS_MAX))
        except TimeoutError:
            self._injector.notes[f"clients were not served within {RECOVERY_SECONDS_MAX:.0f} s between two faults"] += 1
        return time.monotonic() - began

    async def _report_news(self) -> None:
        while True:
            await asyncio.sleep(_NEWS_SECONDS)
            found = self._workload.outcomes()
            self._say(
                f"{found['ok']:,} operations succeeded, {found['refused']:,} refused, {found['unknown']:,} unknown;"
                f" leader {self.nodes.leader() or 'none'}, term {self.nodes.term_max}; {self._checker.segments}"
                " histories checked"
            )

    async def _heal(self) -> None:
        """Make sure that every fault is healed, and start the nodes that are down."""
        if self.nodes.network is not None:
            self.nodes.network.heal()
        await asyncio.gather(*(self.nodes.revive(node_id) for node_id in self.nodes.ids))
        await self._injector.readmit()
        if self._injector.wiped:
            self.nodes.fail(
                f"the wiped node {', '.join(self._injector.wiped)} could not be readmitted after all faults were healed"
            )
        self._say("all faults are healed")

    async def _demand_progress(self) -> None:
        began = time.monotonic()
        try:
            await self._workload.wait_answered(PROGRESS_ANSWERS, PROGRESS_SECONDS_MAX)
            await self.nodes.wait_leader(PROGRESS_SECONDS_MAX)
            await self._wait_in_step(await self._barrier(), PROGRESS_SECONDS_MAX)
        except (TimeoutError, ReplogError) as error:
            raise OperatorError(
                f"no progress within {PROGRESS_SECONDS_MAX:.0f} s after all faults were healed: {error}"
            ) from None
        self._progress_seconds = time.monotonic() - began
        self._say(f"clients are served and every node has caught up {self._progress_seconds:.2f} s after healing")

    async def _watch_quiet(self) -> None:
        before = self.nodes.term_max
        await asyncio.sleep(QUIET_SECONDS)
        self._quiet_elections = self.nodes.term_max - before

    async def _read_states(self) -> None:
        """Do ten writes and ten reads.

        Then read each node's state, when all have applied the same.
        """
        async with KeyValueClient(self.nodes.cluster.client()) as client:
            for number in range(_FINAL_OPERATIONS):
                await client.put(b"final/%d" % number, b"%d" % number, timeout=PROGRESS_SECONDS_MAX)
                item = await client.get(b"final/%d" % number, timeout=PROGRESS_SECONDS_MAX)
                if item is None or item.value != b"%d" % number:
                    self.nodes.fail(f"final/{number} was written and read back as {item}")
        await self._wait_in_step(await self._barrier(), PROGRESS_SECONDS_MAX)
        for node_id in self.nodes.ids:
            self._states[node_id] = await read_state(self.nodes.cluster.client_of(node_id))
        self._say(f"read the states of {len(self._states)} nodes")
        for finding in check_states(self._states, self._workload):
            self.nodes.fail(finding)

    async def _barrier(self) -> int:
        async with self.nodes.cluster.client() as client:
            return await client.read_barrier(timeout=PROGRESS_SECONDS_MAX)

    async def _wait_in_step(self, index: int, seconds: float) -> None:
        behind: Sequence[NodeId] = ()
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            statuses = await self.nodes.cluster.statuses()
            behind = [
                node_id for node_id, status in statuses.items() if status is None or status["applied_index"] < index
            ]
            if not behind:
                return
            await asyncio.sleep(0.05)
        raise OperatorError(f"{', '.join(behind)} did not apply up to index {index} within {seconds:.0f} s")

    # --- Results

    def _read_logs(self) -> None:
        """Unexpected errors in the logs of all nodes, including removed ones."""
        for path in sorted(Path(self._directory).glob("*/node.log")):
            lines = path.read_text(encoding="utf-8", errors="replace").splitlines()
            found = [line for line in lines if _ALARMS.search(line)]
            if found:
                self.nodes.fail(f"{path.parent.name} logged {len(found)} alarms, the first: {found[0]}")

    def _report(self) -> ChaosReport:
        workload, nodes, injector, checker = self._workload, self.nodes, self._injector, self._checker
        surprises = [f"a client got {error} ({count} times)" for error, count in workload.surprises.most_common(5)]
        failures = (*nodes.failures, *checker.failures, *self._store_users.failures[:5], *surprises)
        pauses = sorted(workload.pauses, reverse=True)[:5]
        digests = {state.digest() for state in self._states.values()}
        return ChaosReport(
            ok=not failures,
            failures=failures,
            seed=self._options.seed,
            nodes=self._options.nodes,
            clients=self._options.clients,
            seconds=round(self._fault_seconds, 2),
            kinds=self._options.kinds,
            injected=dict(injector.injected),
            skipped=dict(injector.skipped),
            left_out=dict(self._options.left_out),
            notes=dict(injector.notes),
            kills=injector.kills,
            starts=nodes.starts,
            crashes=nodes.crashes,
            disk_ends=dict(nodes.disk_ends),
            members_joined=nodes.spares,
            operations=workload.outcomes(),
            operations_by_kind={
                f"{kind} {outcome}": count for (kind, outcome), count in sorted(workload.counts.items())
            },
            store_operations={
                f"{kind} {outcome}": count for (kind, outcome), count in sorted(self._store_users.counts.items())
            },
            elections=len(nodes.leaders),
            term_max=nodes.term_max,
            longest_pause_seconds=round(max((seconds for seconds, _ in pauses), default=0.0), 3),
            recoveries=len(self._recoveries),
            recovery_seconds_max=round(max(self._recoveries, default=0.0), 3),
            recovery_seconds_median=round(statistics.median(self._recoveries), 3) if self._recoveries else 0.0,
            pauses=tuple((round(seconds, 3), round(ended, 3)) for seconds, ended in pauses),
            histories=checker.segments,
            history_keys=checker.keys,
            history_operations=checker.operations,
            acknowledged_writes=len(workload.record.acknowledged),
            items={node_id: len(state.items) for node_id, state in self._states.items()},
            digest=digests.pop() if len(digests) == 1 else "",
            progress_seconds=None if self._progress_seconds is None else round(self._progress_seconds, 3),
            quiet_elections=self._quiet_elections,
            directory=self._directory,
            schedule=tuple(describe(episode) for episode in self._episodes),
        )


def _still_running(tasks: list[asyncio.Task[None]]) -> list[asyncio.Task[None]]:
    """The tasks that are still running. Re-raises the error of a failed one, a harness bug."""
    for task in tasks:
        if task.done():
            task.result()
    return [task for task in tasks if not task.done()]


def describe(episode: Episode) -> str:
    return f"{episode.at:.3f} s: {episode.kind} for {episode.seconds:.3f} s"
