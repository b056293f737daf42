"""The outbound connection to one peer, with its outbox and reconnection.

Sending never blocks. On an idle connection, `flush` writes immediately, so that the bytes
leave before the owner syncs. While the socket is blocked, messages accumulate into the next
envelope; the number of envelopes follows the network's pace.

The peer's task only opens connections and waits for them to end; writing wakes no task.
Reconnection uses exponential backoff up to `redial_seconds_max`, so a returning peer is found
within an election timeout, before it could found a cluster of its own. A peer that connects to us
is redialled immediately.

A broken connection is reported to the owner (`on_lost`) once, not for each dropped message. Each
attempt that fails or is overdue is reported too (`on_unreachable`), for fast failover.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError
from tenacity import AsyncRetrying, retry_if_exception_type

from replog.errors import MalformedMessage, PeerError, PeerRefused, ReplogError
from replog.net.backoff import jittered_backoff
from replog.net.dial import ConnectFailed, dial
from replog.net.frames import FramedConnection
from replog.net.scheduling import cancel_and_wait, sleep_unless
from replog.net.streams import UNAVAILABLE, Refused
from replog.replica.messages import Message, Pulse
from replog.rpc import raft_pb2 as pb
from replog.rpc.methods import PEER_PROTOCOL
from replog.security.trust import Credential, TrustStore
from replog.text.loggers import named_logger
from replog.transport.handshake import describe
from replog.transport.interface import LocalEnd, PeerLost
from replog.transport.limits import ENVELOPE_BYTES_TARGET, OUTBOX_UNCONNECTED_BYTES_MAX, OUTBOX_UNCONNECTED_MESSAGES_MAX
from replog.transport.messages import encode_many, encode_one
from replog.transport.outbox import Outbox
from replog.transport.pulses import decode_pulse
from replog.types import NodeId

logger = named_logger("replog.transport")

CONNECT_SECONDS_MAX: Final = 3.0
"""Timeout for name resolution, connection and handshake together."""
BACKOFF_SECONDS_MIN: Final = 0.02
BACKOFF_SECONDS_MAX: Final = 1.0
NUDGED_SECONDS_MAX: Final = 0.5
"""Once the peer has connected to us, an earlier attempt gets only this much longer. It may have
been sent while the peer was down.
"""
OVERDUE_SECONDS: Final = 0.25
"""An attempt is overdue after this long, plus twice the duration of the last handshake. The address
of a dead container may drop packets instead of refusing them.
"""
_TRUST_SECONDS: Final = 1.0
"""How often the certificate of a connected peer is rechecked."""
_HELD_SECONDS: Final = 1.0
"""A connection that lasted this long resets the backoff."""
_AWAY_SECONDS: Final = 3.0
"""A peer that is unreachable for this long is logged as a warning. Nodes that start or stop
together miss each other for less.
"""


class ConnectionEnded(ReplogError):
    """The connection to a peer failed. It is reopened automatically."""


class ConnectionBroke(ConnectionEnded):
    """An open connection ended without the peer announcing that it stops."""


class Peer:
    """The sending side towards one node. It keeps connecting from its creation until `stop`."""

    def __init__(
        self,
        node: NodeId,
        address: str,
        local: LocalEnd,
        on_lost: PeerLost,
        on_unreachable: Callable[[NodeId], None],
        on_pulse: Callable[[NodeId, Pulse], None],
        is_arriving: Callable[[NodeId], bool],
    ) -> None:
        """`is_arriving` tells whether a part of a message from the peer is here."""
        self.node = node
        self.address = address
        self.loop = asyncio.get_running_loop()
        self.last_error = ""
        """Why the last attempt or connection failed; empty while connected."""
        self._silent_since: float | None = None
        """When the peer became unreachable; None while connected."""
        self._warned_of = ""
        """The last warning logged since the last connection."""
        self._local = local
        self._identity = local.identity
        self._counters = local.counters
        self._on_lost = on_lost
        self._on_unreachable = on_unreachable
        self._on_pulse = on_pulse
        self._is_arriving = is_arriving
        self._busy_until = 0.0
        self._handshake_seconds = 0.0
        self.outbox = Outbox()
        self._frames: FramedConnection | None = None
        """Set while connected, after the handshake."""
        self._nudge = asyncio.Event()
        """The peer's connection to us has opened or ended since the last attempt began."""
        self._handshake_deadline: asyncio.Timeout | None = None
        self._lost_unconnected = False
        """Messages were dropped while disconnected, and this has not been reported yet."""
        self._loss_scheduled = False
        self._task = asyncio.create_task(self._run(), name=f"replog-peer-{local.identity.node_id}-{node}")

    # -- for the transport ------------------------------------------------------------------------

    async def stop(self) -> None:
        await cancel_and_wait(self._task)

    def write_at_once(self, message: Message) -> bool:
        """Fast path for a single message. Returns False if it must be queued behind others."""
        frames = self._frames
        if frames is None or frames.is_blocked or self.outbox.size_bytes:
            return False
        pieces = encode_one(message)
        frames.write(pieces)
        counters = self._counters
        counters.messages_sent += 1
        counters.bytes_sent += sum(map(len, pieces))
        return True

    def flush(self) -> None:
        """Enforce the outbox's limit and start writing."""
        outbox, bytes_max = self.outbox, self._local.outbox_bytes_max
        if self._frames is not None:
            if dropped := outbox.bound(bytes_max):
                self._counters.messages_dropped += dropped
                self._report_lost()
        elif dropped := outbox.bound(min(bytes_max, OUTBOX_UNCONNECTED_BYTES_MAX), OUTBOX_UNCONNECTED_MESSAGES_MAX):
            self._counters.messages_dropped += dropped
            # Report this once, after reconnecting: until then the owner can do nothing about it,
            # and each report costs it a turn.
            self._lost_unconnected = True
        self._write_queued()

    def skip_backoff(self) -> None:
        self._nudge.set()

    def try_now(self) -> None:
        """The peer is up: skip the backoff, and shorten the timeout of an earlier attempt."""
        self._nudge.set()
        deadline, soon = self._handshake_deadline, asyncio.get_running_loop().time() + NUDGED_SECONDS_MAX
        if deadline is not None and not deadline.expired() and (deadline.when() or 0.0) > soon:
            deadline.reschedule(soon)

    @property
    def connected(self) -> bool:
        return self._frames is not None

    @property
    def is_busy(self) -> bool:
        """Whether the peer has just said that its loop is blocked, and cannot answer a ping."""
        return self.connected and self.loop.time() < self._busy_until

    @property
    def silent_seconds(self) -> float:
        """How long the peer has been unreachable; 0 while connected."""
        return asyncio.get_running_loop().time() - self._silent_since if self._silent_since is not None else 0.0

    # -- the task ---------------------------------------------------------------------------------

    async def _run(self) -> None:
        while True:
            await AsyncRetrying(
                sleep=partial(sleep_unless, self._nudge),
                wait=partial(jittered_backoff, BACKOFF_SECONDS_MIN, self._local.redial_seconds_max),
                retry=retry_if_exception_type((ConnectionEnded, PeerError)),
            )(self._one_connection)

    async def _one_connection(self) -> None:
        """Connect, and wait until the connection ends.

        Returns if the connection lasted a while. Otherwise raises, so that the backoff grows.
        """
        loop = asyncio.get_running_loop()
        self._nudge.clear()
        opened_at = loop.time()
        attempt = _Attempt(self._receive_pulse)
        frames = FramedConnection(
            payload_bytes_max=self._local.limits.notice_bytes_max,
            silence_seconds_max=self._local.silence_seconds_max,
            deliver=attempt.deliver,
            ended=attempt.end,
            writable=self._write_queued,
            # On a congested link, the peer's pong waits behind its large message.
            gives_up=lambda: not (self.is_busy or self._is_arriving(self.node)),
        )
        overdue = loop.call_later(OVERDUE_SECONDS + 2 * self._handshake_seconds, self._on_unreachable, self.node)
        try:
            credential = await self._handshake(frames, attempt)
            overdue.cancel()
            self._handshake_seconds = loop.time() - opened_at
            self._begin(frames)
            await self._until_ended(attempt, credential)
        except (ConnectionEnded, PeerError) as error:
            self._log_failure(error)
            if not self.connected and isinstance(error, ConnectionEnded):  # a peer that refuses us is alive
                self._on_unreachable(self.node)
            if loop.time() - opened_at < _HELD_SECONDS:
                raise
        except Exception as error:
            logger.exception("%s: internal error in the connection to %s", self._identity.node_id, self._where)
            # Retry, so that a bug does not lose the peer permanently.
            raise ConnectionEnded(f"{self._where}: {error}") from error
        finally:
            overdue.cancel()
            frames.close()
            self._end()

    async def _handshake(self, frames: FramedConnection, attempt: _Attempt) -> tuple[Credential, TrustStore] | None:
        """Connect, send the hello and check the reply. Returns the peer's verified certificate."""
        try:
            async with asyncio.timeout(CONNECT_SECONDS_MAX) as self._handshake_deadline:
                credential = await dial(self.address, PEER_PROTOCOL, frames, self._local.certificates, node=self.node)
                frames.write((pb.Envelope(hello=self._identity.hello(self.node)).SerializeToString(),))
                await asyncio.wait((attempt.answer, attempt.ended), return_when=asyncio.FIRST_COMPLETED)
        except TimeoutError:
            raise ConnectionEnded(
                f"no handshake with {self._where} in time (at most {CONNECT_SECONDS_MAX} s)"
            ) from None
        except ConnectFailed as error:
            raise ConnectionEnded(f"{self.node} at {error}") from None
        finally:
            self._handshake_deadline = None
        if not attempt.answer.done():
            raise ConnectionEnded(f"{self._where} ended the handshake: {attempt.ended.result() or ''}")
        data = attempt.answer.result()
        try:
            notice = pb.Notice.FromString(data)
        except DecodeError:
            raise PeerRefused(
                f"{self._where} answered the handshake with {len(data)} bytes that do not parse"
            ) from None
        if notice.HasField("refused"):
            self._counters.refused += 1
            self._identity.refused_by(self.node, notice.refused)
            raise PeerRefused(f"{self._where} refused this node: {describe(notice.refused)}")
        self._identity.validate_accepted(notice.accepted, self.node)
        return credential

    async def _until_ended(self, attempt: _Attempt, credential: tuple[Credential, TrustStore] | None) -> None:
        """Raise `ConnectionEnded` when the connection ends or its certificate becomes invalid."""
        certificates = self._local.certificates
        if credential is not None and certificates is not None:
            shown, before = credential
            while not (await asyncio.wait([attempt.ended], timeout=_TRUST_SECONDS))[0]:
                flaw = certificates.trust.flaw(shown, before, time.time())
                if flaw:
                    raise ConnectionEnded(f"ended the connection to {self._where}: {flaw}")
        error = await attempt.ended
        reason = str(error or "")
        text = f"the connection to {self._where} broke: {reason or 'closed by the other side'}"
        is_stopping = isinstance(error, Refused) and error.status == UNAVAILABLE
        raise ConnectionEnded(text) if is_stopping else ConnectionBroke(text)

    def _begin(self, frames: FramedConnection) -> None:
        """The handshake has succeeded; `flush` writes to `frames` from now on."""
        self._frames = frames
        self._counters.connects += 1
        self.last_error = self._warned_of = ""
        self._silent_since = None
        logger.info("%s: connected to %s", self._identity.node_id, self._where)
        if self._lost_unconnected:
            self._lost_unconnected = False
            self._report_lost()
        self._write_queued()

    def _receive_pulse(self, data: bytes) -> None:
        if self._frames is None:  # the peer has not been validated yet
            return
        try:
            pulse = decode_pulse(data)
        except MalformedMessage as error:
            self._counters.malformed += 1
            self._frames.abort(error)
            return
        if pulse is not None:
            if pulse.hold_ms:  # a loop that is merely behind still answers pings
                seconds = pulse.hold_ms / 1000 + self._local.silence_seconds_max / 2
                self._busy_until = self.loop.time() + seconds
            self._on_pulse(self.node, pulse)

    def _end(self) -> None:
        if self.connected:
            self._frames = None
            self._counters.messages_dropped += self.outbox.clear()
            self._report_lost()

    def _write_queued(self) -> None:
        """Write queued messages until the socket blocks."""
        frames, outbox = self._frames, self.outbox
        while outbox and frames is not None and frames.is_open and not frames.is_blocked:
            messages = outbox.take(ENVELOPE_BYTES_TARGET)
            self._counters.messages_sent += len(messages)
            for pieces in encode_many(messages):
                self._counters.bytes_sent += sum(map(len, pieces))
                frames.write(pieces)

    # -- reporting losses -------------------------------------------------------------------------

    def _report_lost(self) -> None:
        """Report once, in a later loop iteration: the owner may be in the middle of a turn."""
        if not self._loss_scheduled:
            self._loss_scheduled = True
            asyncio.get_running_loop().call_soon(self._deliver_loss)

    def _deliver_loss(self) -> None:
        self._loss_scheduled = False
        self._on_lost(self.node)

    @property
    def _where(self) -> str:
        return f"{self.node} at {self.address}"

    def _log_failure(self, error: ReplogError) -> None:
        """Log a failure. Each new refusal is a warning, and so is the start of an outage."""
        text, now = str(error), asyncio.get_running_loop().time()
        if self._silent_since is None:
            self._silent_since = now
        if isinstance(error, PeerError):
            is_news = text != self._warned_of
        else:
            is_away = isinstance(error, ConnectionBroke) or now - self._silent_since >= _AWAY_SECONDS
            is_news = is_away and not self._warned_of
        if is_news:
            self._warned_of = text
        level = logging.WARNING if is_news else logging.DEBUG if self.last_error else logging.INFO
        logger.log(level, "%s: %s", self._identity.node_id, text)
        self.last_error = text


class _Attempt:
    """What one outbound connection receives: the reply to the hello, pulses, and its end."""

    def __init__(self, on_pulse: Callable[[bytes], None]) -> None:
        self._on_pulse = on_pulse
        loop = asyncio.get_running_loop()
        self.answer: asyncio.Future[bytes] = loop.create_future()
        self.ended: asyncio.Future[Exception | None] = loop.create_future()

    def deliver(self, payloads: list[bytes]) -> None:
        """After its reply the peer sends only pulses here, and each supersedes the previous one."""
        if not self.answer.done():
            self.answer.set_result(payloads[0])
        else:
            self._on_pulse(payloads[-1])

    def end(self, error: Exception | None) -> None:
        if not self.ended.done():
            self.ended.set_result(error)
