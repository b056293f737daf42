"""Fetches a state machine's file into the pool, from whichever member has it.

A job is a generator that reads like blocking code. It yields effects, and `None` to wait for a
message or a tick. One job runs at a time, and its disk work runs in a thread.

Donors do not verify what they send. If no copy has the right hash, three of them decide each bit by
majority. So a file survives corruption on every node, unless the same bit is wrong on two.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Final, TypeVar

from replog.config import MIB
from replog.replica.application.state_files import StateFiles
from replog.replica.context import ReplicaContext
from replog.replica.effects import Compute, Effect, Send
from replog.replica.inputs import Inputs
from replog.replica.messages import FileReply, FileRequest
from replog.statemachine import StateFile
from replog.storage.file_pool import PIECE_BYTES, Draft, majority
from replog.types import NodeId

_T = TypeVar("_T")
Job = Generator[Effect | None, None, _T]

_PATIENCE_TICKS: Final = 500
"""How long a connected donor may be silent. It doubles each time, for the sake of slow links."""
_PATIENCE_TICKS_MAX: Final = 16 * _PATIENCE_TICKS
_FAST_LINK_BYTES_PER_SECOND: Final = 16 * MIB
"""A faster link carries a chunk in about the time that its compression would take."""


class FileFetcher:
    def __init__(self, context: ReplicaContext, files: StateFiles, can_ask: Callable[[NodeId], bool]) -> None:
        config = context.config
        self._node_id = context.node_id
        self._core = context.core
        self._agenda = context.agenda
        self._files = files
        self._can_ask = can_ask
        self._window_bytes = config.snapshot_chunk_bytes * config.snapshot_chunks_in_flight
        self._tick_seconds = context.cluster.tick_ms / 1000
        self._job: Job[None] | None = None
        self._is_computing = False
        self._now_ticks = 0
        self._patience_ticks = _PATIENCE_TICKS
        self._is_link_slow = True
        self._preferred: NodeId = ""
        """The donor of the last good copy, which is asked first."""
        self._request: FileRequest | None = None
        """The latest request. It becomes None when the connection to its target is lost."""
        self._replies: list[FileReply] = []
        self._requests = 0

    # -- running a job --

    @property
    def is_idle(self) -> bool:
        return self._job is None

    def start(self, job: Job[None]) -> None:
        """Run `job` from the next turn on, in place of the current one."""
        if self._job is not None:
            self._job.close()
        self._job = job
        self._resume_soon()

    def _resume_soon(self) -> None:
        self._agenda.before_inputs.add(self.run)

    def run(self, inputs: Inputs) -> Iterator[Effect]:
        """Advance the job until it waits. Call it on every tick."""
        self._now_ticks = max(self._now_ticks, inputs.now_ticks)
        yield from self._advance()

    def _advance(self) -> Iterator[Effect]:
        while self._job is not None and not self._is_computing:
            try:
                effect = next(self._job)
            except StopIteration:
                self._job = None
                return
            if effect is None:
                return
            yield effect

    def in_thread(self, work: Callable[[], _T]) -> Job[_T]:
        """Return the result of `work`, or raise its error."""
        outcome = Future[_T]()

        def call() -> None:
            try:
                outcome.set_result(work())
            except Exception as error:  # noqa: BLE001 - the job gets it
                outcome.set_exception(error)

        def done() -> None:
            self._is_computing = False
            self._resume_soon()

        self._is_computing = True
        yield Compute(call, done)
        return outcome.result(0)

    def receive(self, reply: FileReply) -> Iterator[Effect]:
        request = self._request
        if request is not None and (reply.source, reply.context) == (request.target, request.context):
            self._replies.append(reply)
            yield from self._advance()

    def peer_lost(self, peer: NodeId) -> None:
        if self._request is not None and self._request.target == peer:
            self._request = None

    # -- the steps of a job; they raise `OSError` --

    def fetch(self, file: StateFile, donors: Iterable[NodeId]) -> Job[Draft | None]:
        """A good copy of `file`, or None if this node and `donors` cannot supply one.

        Without a hash, a copy is good if two nodes agree on it.
        """
        others = sorted(dict.fromkeys(donors), key=lambda node: node != self._preferred)
        copies: list[Draft] = []
        good = None
        for donor in (self._node_id, *(node for node in others if node != self._node_id)):
            draft = yield from self._copy(file, donor, number=len(copies))
            if draft is None:
                continue
            if draft.sha256 in ([file.sha256] if file.sha256 else [each.sha256 for each in copies]):
                good, self._preferred = draft, self._preferred if donor == self._node_id else donor
                break
            copies.append(draft)
            if len(copies) >= 3 and (good := (yield from self.in_thread(partial(self._outvote, copies)))):
                break
        for each in copies:
            yield from self.in_thread(each.remove)
        return good

    def _outvote(self, copies: list[Draft]) -> Draft | None:
        file = copies[0].file
        draft = self._files.pool.draft(file, len(copies)).extend(majority(copies[-3:]))
        if file.sha256 in (draft.sha256, b""):
            return draft
        draft.remove()
        return None

    def _copy(self, file: StateFile, donor: NodeId, number: int) -> Job[Draft | None]:
        """The bytes that `donor` has for `file`; None unless it has all of them."""
        draft = yield from self.in_thread(partial(self._files.pool.draft, file, number))
        while (offset := draft.size_bytes) < file.size_bytes:
            end = min(offset + self._window_bytes, file.size_bytes)
            parts: Iterable[bytes]
            if donor == self._node_id:
                parts = self._own_parts(file, offset, end)
            else:
                parts = yield from self._ask(donor, file, offset, end)
            yield from self.in_thread(partial(draft.extend, parts))
            if not offset < draft.size_bytes <= end:
                yield from self.in_thread(draft.remove)
                return None
        return draft

    def _own_parts(self, file: StateFile, start: int, end: int) -> Iterator[bytes]:
        """Yield pieces of this node's copy of `file`. The thread that consumes them reads them."""
        for offset in range(start, end, PIECE_BYTES):
            yield (data := self._files.read_own(file, offset, min(PIECE_BYTES, end - offset)))
            if len(data) < PIECE_BYTES:
                return

    def _ask(self, donor: NodeId, file: StateFile, offset: int, end: int) -> Job[list[bytes]]:
        """The consecutive pieces from `offset` on that `donor` sends before it stops."""
        if not self._can_ask(donor):
            return []
        self._requests += 1
        self._request = request = FileRequest(
            source=self._node_id,
            target=donor,
            term=self._core.term,
            context=self._requests,
            name=file.name,
            sha256=file.sha256,
            offset=offset,
            size_bytes=end - offset,
            may_compress=self._is_link_slow,
        )
        replies = self._replies = []
        began = heard_tick = self._now_ticks
        yield Send([request])
        while self._request is request and self._can_ask(donor) and not (replies and replies[-1].is_last):
            count = len(replies)
            yield None
            if len(replies) > count:
                heard_tick = self._now_ticks
            elif self._now_ticks - heard_tick >= self._patience_ticks:
                self._patience_ticks = min(2 * self._patience_ticks, _PATIENCE_TICKS_MAX)
                break
        self._request, parts = None, []
        for reply in replies:
            if reply.offset != offset:
                break
            parts.append(reply.data)
            offset += len(reply.data)
        seconds = (self._now_ticks - began) * self._tick_seconds
        self._is_link_slow = offset - request.offset < _FAST_LINK_BYTES_PER_SECOND * seconds
        return parts
