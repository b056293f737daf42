"""A demo with real processes that shows that no acknowledged write is lost.

Clients write throughout. The leader is killed, a new one takes over, and the old one restarts and
catches up. Then all nodes are killed simultaneously, a bit is flipped in each one's log, and they
restart and repair each other. Finally every acknowledged write is read back from every node, with
its revision.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import ssl
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import asdict, dataclass, field, replace
from itertools import pairwise
from random import Random
from typing import Any

from cluster.chaos.bit_flips import flip_in_log
from cluster.chaos.writers import Record, Verdict, Writers, judge, read_everything
from replog.config import CertificateFiles
from replog.errors import OperatorError
from replog.kv.commands import Item
from replog.server.local import LocalCluster
from replog.types import NodeId

WRITE_SECONDS = 3.0
AGAIN_SECONDS = 1.5
CATCH_UP_SECONDS_MAX = 30.0
_POLL_SECONDS = 0.02
_COPIES_MIN = 3

Status = dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class DemoReport:
    """The demo's measurements. `ok` only if every check passed."""

    ok: bool = False
    failures: tuple[str, ...] = ()
    nodes: int = 3
    clients: int = 0
    acknowledged: int = 0
    lost: int | None = None
    """Acknowledged writes that some node does not hold. None: they were not read back."""
    unknown: int = 0
    """Writes of unknown outcome, which may or may not be present."""
    refused: int = 0
    differing_nodes: tuple[NodeId, ...] = ()
    """Nodes whose state differs from that of the first, at the same applied index."""
    read_back: dict[NodeId, int] = field(default_factory=dict)
    etcd_counts: dict[NodeId, int] = field(default_factory=dict)
    """Keys that an etcd client finds on each node."""
    ops_per_second: float = 0.0
    old_leader: NodeId = ""
    new_leader: NodeId = ""
    failover_seconds: float = 0.0
    """From the SIGKILL of the leader to the next acknowledged write."""
    catch_up_seconds: float = 0.0
    """From the start of the killed node until it has applied all that was committed."""
    restart_all_seconds: float = 0.0
    """From the start of all nodes after a common kill to the next acknowledged write."""
    repaired_nodes: tuple[NodeId, ...] = ()
    """Nodes that repaired a flipped bit in their logs."""
    seconds: float = 0.0

    def to_json(self) -> str:
        return json.dumps(asdict(self))


def count_as_etcd_does(address: str, files: CertificateFiles | None) -> int:
    """How many keys a node has, by etcd's API. Raises `OperatorError`."""
    connection = http.client.HTTPConnection(address, timeout=CATCH_UP_SECONDS_MAX)
    if files is not None:
        context = ssl.create_default_context(cafile=files.authority)
        context.load_cert_chain(files.certificate, files.key)
        connection = http.client.HTTPSConnection(address, timeout=CATCH_UP_SECONDS_MAX, context=context)
    with closing(connection):
        try:
            connection.request("POST", "/v3/kv/range", '{"key": "AA==", "range_end": "AA==", "count_only": true}')
            answer = connection.getresponse()
            body = json.load(answer)
        except (OSError, http.client.HTTPException, ValueError) as error:
            raise OperatorError(f"{address} did not return an etcd response: {error}") from error
    if answer.status != http.client.OK:
        raise OperatorError(f"{address} did not return an etcd response: {body}")
    return int(body.get("count", 0))


class Demo:
    """One run of the demo on `cluster`, whose nodes are not started yet.

    `say` is called with a line for each event.
    """

    def __init__(self, cluster: LocalCluster, say: Callable[[str], None], *, clients: int = 4) -> None:
        self._cluster = cluster
        self._say = say
        self._clients = clients
        self._failures: list[str] = []
        self._report = DemoReport(nodes=len(cluster.nodes), clients=clients)

    async def run(self) -> DemoReport:
        """Run the demo. Violations are returned in the report's `failures`, not raised."""
        started = time.monotonic()
        writers = Writers(self._cluster.client, clients=self._clients)
        try:
            await self._tour(writers)
        except (OperatorError, TimeoutError) as error:
            self._fail(str(error))
        finally:
            await writers.stop()
        record = writers.record
        if not self._failures:
            await self._read_back(record)
        await self._cluster.disconnect()
        return replace(
            self._report,
            ok=not self._failures,
            failures=tuple(self._failures),
            acknowledged=len(record.acknowledged),
            unknown=len(record.unknown),
            refused=record.refused,
            seconds=round(time.monotonic() - started, 3),
        )

    def _fail(self, reason: str) -> None:
        self._failures.append(reason)
        self._say(f"FAILED: {reason}")

    def _note(self, **fields: Any) -> None:
        self._report = replace(self._report, **fields)

    # --- Phases

    async def _tour(self, writers: Writers) -> None:
        cluster = self._cluster
        cluster.start_all()
        await cluster.wait_serving()
        leader = await cluster.wait_leader()
        self._say(f"{len(cluster.nodes)} nodes run as processes; {leader} leads")

        writers.start()
        await writers.wait_acknowledged(100)
        before, began = len(writers.record.acknowledged), time.monotonic()
        await asyncio.sleep(WRITE_SECONDS)
        rate = (len(writers.record.acknowledged) - before) / (time.monotonic() - began)
        self._note(ops_per_second=round(rate, 1))
        self._say(
            f"{self._clients} clients write {rate:,.0f} acknowledged commands/s, each synced to disk on a majority"
        )

        await self._kill_leader(leader, writers)
        await asyncio.sleep(AGAIN_SECONDS)
        await self._bring_back(leader)
        await asyncio.sleep(AGAIN_SECONDS)
        await self._kill_everyone(writers)
        await asyncio.sleep(AGAIN_SECONDS)

    async def _kill_leader(self, leader: NodeId, writers: Writers) -> None:
        await self._ask_for_divergences()
        self._say(f"killing the leader {leader} with SIGKILL, under load")
        killed = time.monotonic()
        self._cluster.kill(leader)
        survivors = [node_id for node_id in self._cluster.nodes if node_id != leader]
        successor = await self._cluster.wait_leader(among=survivors)
        await writers.wait_acknowledged()
        # A few acknowledgements of the old leader may arrive after its death.
        times = [killed, *(at for at in writers.record.acknowledged_at if at > killed)]
        _, resumed = max(pairwise(times), key=lambda gap: gap[1] - gap[0])
        self._note(old_leader=leader, new_leader=successor, failover_seconds=round(resumed - killed, 3))
        self._say(f"{successor} leads now; writes paused for {1000 * (resumed - killed):,.0f} ms")

    async def _bring_back(self, node_id: NodeId) -> None:
        began = time.monotonic()
        self._cluster.start(node_id)
        await self._cluster.wait_serving(node_id)
        await self._wait_applied([node_id], await self._committed())
        seconds = time.monotonic() - began
        self._note(catch_up_seconds=round(seconds, 3))
        self._say(f"{node_id} is back and has caught up after {seconds:.2f} s, while writes continued")

    async def _kill_everyone(self, writers: Writers) -> None:
        cluster = self._cluster
        await self._ask_for_divergences()
        self._say(f"killing all {len(cluster.nodes)} nodes simultaneously with SIGKILL, under load")
        cluster.kill(*cluster.nodes)
        flipped = self._flip_bits()
        began = time.monotonic()
        cluster.start_all()
        await cluster.wait_serving()
        resumed = await writers.wait_acknowledged()
        self._note(restart_all_seconds=round(resumed - began, 3))
        self._say(f"all nodes are running again; writes resumed after {resumed - began:.2f} s")
        await self._show_repairs(flipped)

    def _flip_bits(self) -> list[NodeId]:
        """Corrupt a different entry on each node, so that every entry keeps a good copy."""
        nodes = self._cluster.nodes
        if len(nodes) < _COPIES_MIN:
            return []
        for number, (node_id, node) in enumerate(nodes.items(), 1):
            share = number / (len(nodes) + 2)
            self._say(f"flipping a bit on {node_id}: {flip_in_log(node.data_dir, Random(number), (share, share))}")
        return list(nodes)

    async def _show_repairs(self, node_ids: list[NodeId]) -> None:
        """A node reports its repair only after it has compared the result with the leader's log."""
        statuses = await self._wait_until(node_ids, _repair_of, "report the repair of the log")
        for node_id, status in statuses.items():
            self._note(repaired_nodes=(*self._report.repaired_nodes, node_id))
            self._say(f"{node_id} {_repair_of(status)}")

    # --- Results

    async def _read_back(self, record: Record) -> None:
        """Compare every node with the acknowledged writes, and the nodes with each other."""
        cluster = self._cluster
        self._say(f"the clients stop; reading back {len(record.acknowledged):,} acknowledged writes from every node")
        try:
            await self._wait_applied(list(cluster.nodes), await self._committed())
            await self._ask_for_divergences()
        except (OperatorError, TimeoutError) as error:
            self._fail(str(error))
            return
        states: dict[NodeId, dict[bytes, Item]] = {}
        for node_id in cluster.nodes:
            states[node_id] = await read_everything(cluster.client_of(node_id))
        verdicts = {node_id: judge(record, held) for node_id, held in states.items()}
        for node_id, verdict in verdicts.items():
            self._judge_node(node_id, verdict)
        first = next(iter(states.values()))
        await self._ask_as_etcd_does(len(first))
        differing = tuple(node_id for node_id, held in states.items() if held != first)
        if differing:
            self._fail(f"the states of {', '.join(differing)} differ from that of {next(iter(states))}")
        lost = max(verdict.lost + verdict.changed for verdict in verdicts.values())
        self._note(
            lost=lost,
            differing_nodes=differing,
            read_back={node_id: verdict.items for node_id, verdict in verdicts.items()},
        )
        await asyncio.to_thread(cluster.stop_all)

    async def _ask_as_etcd_does(self, count: int) -> None:
        """The same keys by etcd's API, in JSON over HTTP, as Patroni asks for them."""
        found: dict[NodeId, int] = {}
        for node_id, node in self._cluster.nodes.items():
            found[node_id] = await asyncio.to_thread(count_as_etcd_does, node.address, self._cluster.certificate_files)
        self._note(etcd_counts=found)
        if set(found.values()) == {count}:
            self._say(f"an etcd client finds the same {count:,} keys on every node")
        else:
            self._fail(f"an etcd client finds {found} keys instead of {count} on each node")

    async def _ask_for_divergences(self) -> None:
        """Raise `OperatorError` if states have differed, even if they are repaired by now.

        A restart resets a node's count, so this precedes every kill.
        """
        statuses = await self._cluster.statuses(list(self._cluster.nodes))
        found = {
            node_id: status["divergences"]
            for node_id, status in statuses.items()
            if status is not None and status["divergences"]
        }
        if found:
            times = ", ".join(f"{node_id} {count} times" for node_id, count in found.items())
            raise OperatorError(f"the nodes' states differed since they started: found by {times}")

    def _judge_node(self, node_id: NodeId, verdict: Verdict) -> None:
        if not verdict.holds:
            self._fail(
                f"{node_id}: {verdict.lost} lost, {verdict.changed} changed, {verdict.invented} invented"
                f" ({verdict.example})"
            )

    async def _committed(self) -> int:
        """The leader's commit index now, confirmed by a majority.

        A leader that was deposed and does not know it yet gets no such confirmation.
        """
        async with self._cluster.client() as client:
            return await client.read_barrier(timeout=CATCH_UP_SECONDS_MAX)

    async def _wait_applied(self, node_ids: list[NodeId], index: int) -> None:
        await self._wait_until(node_ids, lambda status: status["applied_index"] >= index, f"reach index {index}")

    async def _wait_until(
        self, node_ids: list[NodeId], holds: Callable[[Status], object], what: str
    ) -> dict[NodeId, Status]:
        """The nodes' statuses, once `holds` is true of each. Raises `OperatorError`."""
        deadline = time.monotonic() + CATCH_UP_SECONDS_MAX
        while True:
            statuses = await self._cluster.statuses(node_ids)
            done = {node_id: status for node_id, status in statuses.items() if status is not None and holds(status)}
            behind = [node_id for node_id in statuses if node_id not in done]
            if not behind:
                return done
            for node_id in behind:
                if not self._cluster.is_running(node_id):
                    raise OperatorError(f"{node_id} exited unexpectedly: {self._cluster.last_log_line(node_id)}")
            if time.monotonic() > deadline:
                raise OperatorError(f"{', '.join(behind)} did not {what} within {CATCH_UP_SECONDS_MAX:.0f} s")
            await asyncio.sleep(_POLL_SECONDS)


def _repair_of(status: Status) -> str:
    """The node's latest report that its log is repaired; empty if there is none."""
    texts = [each["text"].rstrip(".") for each in status["repairs"] if each["kind"] == "log_repaired"]
    return texts[-1] if texts else ""
