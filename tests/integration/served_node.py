"""A node without Raft behind the real services: it answers what a test wants."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress

from replog.client import ReplogClient
from replog.config import ClusterConfig, NodeConfig
from replog.errors import DeadlineExceeded, NotLeader, ReplogError
from replog.net.bursts import BurstGuard
from replog.node.forwarded_reads import ForwardedReads
from replog.node.handlers.log import ClientService
from replog.replica.effects import Waiter
from replog.rpc import client_pb2 as pb
from replog.rpc.methods import CLIENT_PROTOCOL, SESSION
from replog.server.local_files import free_ports
from replog.types import CommandError, Index, Numbers, Page
from tests.integration.door import Door

ENTRY_BYTES_MAX = 1024 * 1024


class EchoState:
    """A query gives back its request."""

    def query_batch(self, requests: Sequence[bytes]) -> list[bytes | Exception]:
        answers: list[bytes | Exception] = []
        for request in requests:
            try:
                answers.append(self.query(request))
            except ValueError as error:
                answers.append(error)
        return answers

    def queries_at_once(self, requests: Sequence[bytes]) -> int:
        return len(requests)

    def query(self, request: bytes) -> bytes:
        if request == b"raise":
            raise ValueError("no such thing")
        if request.startswith(b"size "):
            return bytes(int(request[5:]))
        return b"state of " + request


class OpenGate:
    is_stopping = False

    def admit(self):
        return

    async def enter(self, seconds=0.0):
        return

    def guard(self):
        return nullcontext()


class ServedNode:
    """Answers proposals as `answer` says: results, or an error; by default every command's result
    is ``did <command>``.
    """

    def __init__(self, name: str, *, leader: bool = True, cluster_id: str = "test") -> None:
        self.forwarded_reads = ForwardedReads(None)
        self.writes = self.reads = self.feed = self.peers = self
        """This one object stands for the group and all its parts."""
        self.name = name
        self.address = ""
        self.bursts = BurstGuard()
        self.leads = leader
        self.hint: tuple[str | None, str | None] = (None, None)
        self.others: list[str] = []
        self.state_machine = EchoState()
        self.appended: list[bytes] = []
        self.numbers: list[Numbers] = []
        """Of each batch."""
        self.batches = 0
        self.barriers = 0
        self.staleness = 0.0
        self.time = 0
        """The cluster's clock."""
        self.confirms_reads = True
        self.results_at_once = 128
        self.answer: Callable[[Sequence[bytes]], list[bytes | CommandError]] = lambda commands: [
            b"did " + command for command in commands
        ]
        self.hold: asyncio.Event | None = None
        """While it is there and not set, proposals are appended and not answered."""
        self._late: set[asyncio.Task[None]] = set()
        """Answers to those."""
        self.door: Door | None = None
        self.cluster = ClusterConfig(cluster_id=cluster_id, entry_bytes_max=ENTRY_BYTES_MAX)
        self.config = NodeConfig(node_id=name, data_dir="unused")
        self.gate = OpenGate()
        self.service = ClientService(self)

    # -- Group ------------------------------------------------------------------------------------

    def propose_for(self, waiter: Waiter, commands: Sequence[bytes], numbers: Numbers | None) -> None:
        try:
            self._check_leads()
            results = self.answer(commands)
        except ReplogError as error:
            waiter.set_exception(error)
            return
        self.appended += commands
        self.numbers += [numbers] if numbers is not None else []
        self.batches += 1
        if self.hold is not None and not self.hold.is_set():
            task = asyncio.get_running_loop().create_task(self._answer_later(self.hold, waiter, results))
            self._late.add(task)
            task.add_done_callback(self._late.discard)
        else:
            waiter.set_result(results)

    async def hand_on(self, commands: Sequence[bytes], numbers: Numbers) -> list[bytes | CommandError]:
        future: asyncio.Future[list[bytes | CommandError]] = asyncio.get_running_loop().create_future()
        self.propose_for(future, commands, numbers)
        return await future

    async def client_barrier(self, timeout: float) -> None:
        await self.read_barrier(timeout=timeout)

    async def read_barrier(self, *, timeout: float | None = None, by_lease: bool = False) -> Index:
        self._check_leads()
        if by_lease:
            return len(self.appended)
        if not self.confirms_reads:
            await asyncio.sleep(timeout or 0.0)
            raise DeadlineExceeded("no majority confirms it")
        self.barriers += 1
        return len(self.appended)

    async def hold_query(self, request: bytes, seconds: float) -> bytes:
        return request

    def staleness_seconds(self) -> float:
        return self.staleness

    @property
    def applied_index(self) -> Index:
        return len(self.appended)

    async def check_objects(self, names: Sequence[str]) -> None:
        return

    async def applied_page(self, since: Index, seconds: float) -> Page:
        await asyncio.sleep(seconds)
        return Page([], since)

    def cluster_time(self) -> int:
        return self.time

    def leader_hint(self) -> tuple[str | None, str | None]:
        return (self.name, self.address) if self.leads else self.hint

    def cluster_view(self) -> pb.Welcome:
        return pb.Welcome(tells_changes=True, checks_order=True)

    def reaches_leader(self) -> bool:
        return self.leads

    def other_addresses(self) -> Sequence[str]:
        return self.others

    # -- start and stop ---------------------------------------------------------------------------

    async def start(self, bind_address: str = "") -> None:
        """On a reserved port by default, so that it can be started there again."""
        self.door = Door(upgrades={CLIENT_PROTOCOL: self.service.upgrade}, streaming={SESSION: self.service.converse})
        self.address = await self.door.bind(bind_address or f"127.0.0.1:{free_ports(1)[0]}")
        await self.door.start()

    async def kill(self) -> None:
        """End every connection without a word."""
        assert self.door is not None
        await self.door.stop(0.0)

    def sleep(self) -> None:
        """Answer nothing, as if the loop were held, until `wake`."""
        assert self.door is not None
        self.door.sleep()

    def wake(self) -> None:
        assert self.door is not None
        self.door.wake()

    def _check_leads(self) -> None:
        if not self.leads:
            raise NotLeader(*self.hint)

    @staticmethod
    async def _answer_later(hold: asyncio.Event, waiter: Waiter, results: list[bytes | CommandError]) -> None:
        await hold.wait()
        if not waiter.done():
            waiter.set_result(results)


@asynccontextmanager
async def served(*nodes: ServedNode) -> AsyncIterator[ReplogClient]:
    """Start `nodes`; a client that knows all their addresses."""
    try:
        for node in nodes:
            await node.start()
        async with ReplogClient([node.address for node in nodes], cluster_id="test", timeout=60) as client:
            yield client
    finally:
        for node in nodes:
            if node.door is not None:
                await node.kill()


@asynccontextmanager
async def listening(
    serve: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]],
) -> AsyncIterator[str]:
    """A TCP server that is no node."""
    writers: list[asyncio.StreamWriter] = []
    tasks: list[asyncio.Future[None]] = []

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        tasks.append(asyncio.ensure_future(serve(reader, writer)))

    server = await asyncio.start_server(accept, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for writer in writers:
            writer.close()
            with suppress(ConnectionError):
                await writer.wait_closed()


async def silent(_reader: asyncio.StreamReader, _writer: asyncio.StreamWriter) -> None:
    """Accepts, and says nothing."""


async def until(condition: Callable[[], object], seconds: float = 30.0) -> None:
    """Wait for `condition`; TimeoutError when it does not come about."""
    async with asyncio.timeout(seconds):
        while not condition():
            await asyncio.sleep(0.002)
