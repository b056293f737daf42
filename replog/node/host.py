"""`Host`: a process's threads, ticker, listeners and peer connections. It knows no group."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from replog.client.futures import ignore_error
from replog.config import ClusterConfig, NodeConfig
from replog.net.certificates import Certificates
from replog.net.grpc import GrpcMethods
from replog.net.http1 import Handle, Upgrade
from replog.net.http2.connection import Http2
from replog.net.listener import Listener
from replog.net.slots import ConnectionSlots
from replog.node.driver.owner import Owner
from replog.node.driver.persist_thread import OneThread
from replog.node.driver.pulses import Pulses
from replog.node.driver.ticker import Ticker
from replog.node.driver.watchdog import Watchdog
from replog.node.troubles import Troubles
from replog.security.audit import AuditLog
from replog.security.callers import TRUSTED, UNINVITED
from replog.storage.entry_frames import EntryFrameCodec
from replog.transport import PeerTransport, WireLimits
from replog.transport.interface import Handshake

_SILENCE_TIMEOUTS: Final = 2
"""The keepalive timeout of peer connections, in election timeouts."""
_SILENCE_SECONDS_MIN: Final = 1.0
_REDIAL_SECONDS_MIN: Final = 0.15
_REDIAL_SECONDS_MAX: Final = 0.5
"""Bounds on the longest pause between dials, which is a quarter of the longest election timeout."""


class Host:
    """Use it on the loop on which it was created. `stop` also cleans up after a failed start."""

    def __init__(self, cluster: ClusterConfig, config: NodeConfig, clock: Callable[[], float]) -> None:
        self._cluster = cluster
        self._config = config
        self._clock = clock
        self.limits = WireLimits.of(cluster)
        self.limits.check(config)
        files = config.certificate_files
        self.certificates = Certificates(files, node=config.node_id) if files is not None else None
        self.audit = AuditLog(config.node_id, clock)
        self.troubles = Troubles(config.node_id, self.certificates, clock)
        self.workers = ThreadPoolExecutor(max_workers=3, thread_name_prefix=f"replog-{config.node_id}")
        """For slow disk work. The default executor's threads may all be waiting for this node."""
        self.writer = OneThread("replog-persist", asyncio.get_running_loop())
        self.listeners: list[Listener] = []
        self._pulses: Pulses | None = None
        self._peers: tuple[PeerTransport, Ticker] | None = None
        self._watchdog: Watchdog | None = None

    def connect(self, handshake: Handshake) -> tuple[PeerTransport, Ticker]:
        """Create the connections to the peers, and the ticker, which counts from now."""
        cluster = self._cluster
        election_seconds = cluster.election_timeout_ticks_max * cluster.tick_ms / 1000
        transport = PeerTransport(
            handshake,
            decode_frames=EntryFrameCodec.of(cluster).decode,
            limits=self.limits,
            outbox_bytes_max=self._config.outbox_bytes_max,
            silence_seconds_max=max(_SILENCE_SECONDS_MIN, _SILENCE_TIMEOUTS * election_seconds),
            certificates=self.certificates,
            audit=self.audit,
            redial_seconds_max=min(_REDIAL_SECONDS_MAX, max(_REDIAL_SECONDS_MIN, election_seconds / 4)),
        )
        self._peers = transport, Ticker(cluster.tick_ms, self._clock)
        return self._peers

    async def bind(
        self,
        address: str,
        connections_max: int,
        pages: Handle,
        upgrades: Mapping[str, Upgrade],
        methods: GrpcMethods | None,
    ) -> str:
        """Add a listener, and return its address with the actual port. Raises `PortTaken`."""
        listener = Listener(
            handle=pages,
            upgrades=upgrades,
            http2=None if methods is None else lambda slot: Http2(methods.serve, slot, methods.find_small),
            certificates=self.certificates,
            slots=ConnectionSlots(connections_max, self._config.caller_bytes_max),
            audit=self.audit,
            plain_text_caller=TRUSTED if self._config.serves_others else UNINVITED,
        )
        self.listeners.append(listener)
        return await listener.bind(address)

    async def start(self, owner: Owner) -> None:
        """Accept connections, and deliver messages and ticks to `owner`."""
        assert self._peers is not None
        transport, ticker = self._peers
        for listener in reversed(self.listeners):
            await listener.start()
        await transport.start(owner.receive, owner.peer_lost, owner.peer_down)
        ticker.start(owner.on_tick)
        if self._clock is time.monotonic:  # a thread has no place in virtual time
            replica = owner.replica
            self._watchdog = Watchdog(
                self._config.node_id,
                lambda: replica.applied_index,
                _SlowQueries(owner),
                replica.application.state_machine,
            )
        self._pulses = owner.pulses
        self._pulses.start(transport, self._watchdog)
        if self._watchdog is not None:
            self._watchdog.start()

    @property
    def slow_call(self) -> str:
        """Describes a command or query that keeps the state machine's thread busy; else empty."""
        finding = self._watchdog.slow_call if self._watchdog is not None else ""
        return finding and f"{finding}, and later commands wait for it. This node's log shows where it is"

    async def stop(self) -> None:
        """Finish the last write, and close all connections. The workers are still needed."""
        if self._watchdog is not None:
            self._watchdog.stop()
        if self._pulses is not None:
            self._pulses.stop()
        self.writer.shutdown()
        if self._peers is not None:
            transport, ticker = self._peers
            ticker.stop()
            await transport.stop()
        for listener in self.listeners:
            await listener.stop()

    async def stop_workers(self) -> None:
        await asyncio.to_thread(self.workers.shutdown)


class _SlowQueries:
    """The node's `QueryListener`."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner

    def on_progress(self) -> None:
        self._owner.pulses.count_progress()

    def on_interrupt(self, error: str) -> None:
        self._owner.replica.application.failures.record("query", error)

    def on_stuck_query(self) -> None:
        """Transfer leadership, if this node has it and another can take it."""
        owner, core = self._owner, self._owner.replica.core
        if core.is_leader and not owner.has_ended:
            outcome: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            outcome.add_done_callback(ignore_error)
            owner.inbox.inputs.requests.append((lambda: core.transfer_leadership(None), outcome))
            owner.inbox.wake()
