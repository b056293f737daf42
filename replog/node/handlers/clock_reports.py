"""Tells the holders of leases that the cluster time stands still, so that they need not give up.

The loop answers probes. During a stall, a thread sends reports unasked, since the loop may be
blocked. `replog.client.stall_proofs` explains what a holder concludes from them.
"""

from __future__ import annotations

import asyncio
from typing import Final

from google.protobuf.message import DecodeError

from replog.net.frames import LENGTH, FramedConnection
from replog.net.http1 import HttpRequest, Response
from replog.net.side_writer import SideWriter
from replog.net.slots import slots_allowed
from replog.net.streams import INVALID_ARGUMENT
from replog.node.driver.pulse_thread import PulseThread
from replog.node.driver.ticker import Ticker
from replog.replica.clock import grace_ms
from replog.replica.replica import Replica
from replog.rpc import client_pb2 as pb

_WATCHERS_MAX: Final = 512
"""Beside a running command, each write costs the thread up to 5 ms of waiting for the GIL."""
_SLOTS_PART: Final = 16
"""Watchers get at most 1/n of the connection slots. Each takes two file descriptors."""
_REPORT_SECONDS: Final = 0.2
_PROBE_BYTES_MAX: Final = 256
_SILENCE_SECONDS_MAX: Final = 60.0


class ClockReports:
    """Serves the protocol `replog-clock`. Its thread changes no state of the replica."""

    def __init__(self, replica: Replica, ticker: Ticker) -> None:
        self.watchers: dict[_Watcher, None] = {}
        self._replica, self._ticker = replica, ticker
        self._thread: PulseThread | None = None
        self._is_closed = False

    def upgrade(self, request: HttpRequest) -> asyncio.Protocol | Response:
        if self._is_closed:
            return Response(503, b"this node is stopping\n")
        if len(self.watchers) >= min(_WATCHERS_MAX, slots_allowed() // _SLOTS_PART):
            return Response(429, b"too many holders of leases are watching this node's clock\n")
        if self._thread is None:
            self._thread = PulseThread(_REPORT_SECONDS, self._report_stall, lambda _: None)
        self.watchers[watcher := _Watcher(self, request)] = None
        return watcher.frames

    def close(self) -> None:
        self._is_closed = True
        if self._thread is not None:
            self._thread.stop()
        for watcher in [*self.watchers]:
            watcher.close()

    def report(self, probe: int) -> bytes:
        """The time is read first and the term last, since the loop may run between any lines."""
        replica, core = self._replica, self._replica.core
        now_ms, term = self._ticker.now()[1], core.term
        report = pb.ClockReport(probe=probe, node=replica.config.node.node_id, now_ms=now_ms)
        identity = replica.admission.identity
        if (history := identity.history) is not None and identity.fence is None:
            report.history = history.id
        is_leader = replica.established_term == term and core.is_leader
        since_ms, members = replica.log.clock.stands_since_ms, core.membership
        report.term = core.term
        if is_leader and report.term == term and since_ms < now_ms:
            report.stall.since_ms, report.stall.slack_ms = since_ms, grace_ms(replica.config.cluster)
            report.stall.voters[:], report.stall.voters_outgoing[:] = members.voters, members.voters_outgoing
        return report.SerializeToString()

    def _report_stall(self) -> None:
        if self._replica.log.clock.stands_since_ms < self._ticker.now()[1]:
            for watcher in [*self.watchers]:
                watcher.send_report()


class _Watcher:
    """The connection of one process that holds leases."""

    def __init__(self, reports: ClockReports, request: HttpRequest) -> None:
        self._reports = reports
        self._probe = 0
        self._writer: SideWriter | None = None
        self.frames = FramedConnection(
            payload_bytes_max=_PROBE_BYTES_MAX,
            silence_seconds_max=_SILENCE_SECONDS_MAX,
            deliver=self._deliver,
            ended=lambda _: self.close(),
            is_waiting=lambda: True,
            slot=request.slot,
        )

    def _deliver(self, payloads: list[bytes]) -> None:
        try:
            self._probe = pb.ClockProbe.FromString(payloads[-1]).number
        except DecodeError:
            self.frames.close(INVALID_ARGUMENT, "MalformedMessage: the frame does not parse as a ClockProbe")
            return
        self._writer = self._writer or self.frames.side_writer()
        self.send_report()

    def send_report(self) -> None:
        if self._writer is not None:
            report = self._reports.report(self._probe)
            self._writer.write(LENGTH.pack(len(report)) + report)

    def close(self) -> None:
        self._reports.watchers.pop(self, None)
        if self._writer is not None:
            self._writer.close()
        self.frames.close()
