"""In-process test clusters that run in virtual time.

::

    def test_a_flag_survives_the_leader() -> None:
        flags = Flags()
        with replog.testing.cluster(Flags) as cluster:
            cluster.call(flags.put, "dark", True)
            cluster.kill(cluster.leader())
            assert cluster.read(flags.get, "dark")

An `async def` test needs the `virtual_time` decorator, and uses nodes and clients as an application
does::

    @replog.testing.virtual_time
    async def test_two_servers_share_a_flag() -> None:
        async with replog.testing.cluster(Flags) as cluster:
            first, second = cluster.nodes["n1"], cluster.nodes["n2"]
            await first.call(flags.put, "dark", True)
            assert await second.read(flags.get, "dark")
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import ExitStack, nullcontext
from functools import wraps
from itertools import pairwise
from typing import Any, Final, ParamSpec, Self, TypeVar, overload

from replog import blocking
from replog.client import ReplogClient
from replog.node.internals import group_of
from replog.node.node import Node
from replog.objects import moments
from replog.objects.binding import method_of
from replog.objects.encoding import tags
from replog.objects.encoding.canonical import comparable
from replog.objects.machine import ObjectMachine, Objects
from replog.security.identity import ClientRole
from replog.statemachine import StateMachine
from replog.system.shifted_clocks import DISTANT_SECONDS, shifted_clocks
from replog.system.wall_clock import clocks, unix_ms
from replog.testing.bridge import Bridge
from replog.testing.machines.hooks import StateMachineFault
from replog.testing.shell.clients import VirtualClient
from replog.testing.shell.cluster import VirtualCluster
from replog.testing.shell.hosts import HOST
from replog.testing.shell.loop import VirtualLoop
from replog.testing.shell.routes import call_route
from replog.testing.shell.running import Steps, run
from replog.types import Index, NodeId
from replog.validation.arguments import WrongArgument, check_bytes

__tracebackhide__ = True
"""Hides this module's frames in pytest's tracebacks."""

_P = ParamSpec("_P")
_R = TypeVar("_R")
SECONDS_MAX: Final = 3600.0
"""The limit of virtual time for one call or one `async def` test."""
_BRIDGING: Final = threading.Lock()
_POLLS_MAX: Final = 10
_POLL_SECONDS: Final = 0.1
_NEEDS_TIME: Final = (
    "this cluster is for a plain `def` test, in a `with` block; put @replog.testing.virtual_time above an `async def`"
)
_IS_TIME: Final = (
    "with @replog.testing.virtual_time, write `async with replog.testing.cluster(...) as cluster:` and await its"
    " methods; `replog_cluster(...)` and a plain `with` are for a plain `def` test"
)
_TIMES: Final[Mapping[str, Any]] = {
    "tick_ms": 100,
    "heartbeat_ticks": 1,
    "election_timeout_ticks_min": 10,
    "election_timeout_ticks_max": 20,
}
"""The default timeouts with longer ticks, because ticks dominate a test's CPU time."""


class Cluster:
    """A running test cluster with a synchronous interface. Create it with `cluster`.

    Virtual time passes only while one of its methods runs, until an application connects with
    `client` or `blocking_client`. Calls go to the leader through a client.
    When the block ends without an error, all nodes must have the same state and no service may
    have failed, or `StateMachineFault` is raised.
    """

    def __init__(self, make: Callable[[], StateMachine | Objects], size: int, seed: int, options: Any) -> None:
        self._make = make
        self._size = size
        self._seed = seed
        self._options = options
        self._steps: Steps | None = None
        self._inner: VirtualCluster | None = None
        self._client: ReplogClient | None = None
        self._bridge: Bridge | None = None
        self._blocking_clients = ExitStack()
        self._clocks = ExitStack()
        self._is_making = False

    # -- start and end ----------------------------------------------------------------------------

    def __enter__(self) -> Self:
        if asyncio._get_running_loop() is not None:
            raise _misplaced()
        self._steps = Steps(VirtualLoop(self._seed))
        try:
            self.run(self._start())
        except BaseException:
            self._steps.end()
            raise
        return self

    async def _start(self) -> VirtualCluster:
        assert self._inner is None, "a cluster can be used only once; create a new one"
        inner = self._inner = VirtualCluster(
            self._make_objects,
            count=self._size,
            cluster_options={**_TIMES, **self._options.get("cluster_options", {})},
            node_options=self._options.get("node_options"),
        )
        self._clocks.enter_context(shifted_clocks(self._clock_shift))
        try:
            await inner.start()
            await inner.leader()
        except BaseException:
            with self._clocks:
                await inner.stop()
            raise
        return inner

    def _make_objects(self) -> StateMachine | Objects:
        self._is_making = True
        seconds = unix_ms() / 1000 + self._clock_shift()
        clocks.virtual.append(lambda: seconds)  # for `replog.now`
        try:
            return self._make()
        finally:
            clocks.virtual.pop()
            self._is_making = False

    def _clock_shift(self) -> int:
        """Constructors and commands see another date on each node, which exposes its use."""
        host, names = HOST.get(), self._inner.names if self._inner is not None else ()
        is_replicated = self._is_making or moments.current.source is not None
        return DISTANT_SECONDS * names.index(host.name) if is_replicated and host and host.name in names else 0

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        assert self._steps is not None
        try:
            with ExitStack() as steps:  # they run in reverse order, even if one fails
                steps.callback(lambda: self.run(self._stop(error)))
                if self._bridge is not None:
                    steps.callback(self._bridge.close)
                self._blocking_clients.close()
        finally:
            self._clocks.close()
            left = self._steps.end()
        if left and error is None:
            raise left from self._steps.first_error()

    async def _stop(self, error: BaseException | None) -> None:
        """`error` is the exception that ended the test, if any."""
        try:
            if self._client is not None:
                await self._client.close()
            if error is None:
                await self._check_agreement()
                self._check_services()
        finally:
            with self._clocks:
                await self.virtual.stop()

    def _check_services(self) -> None:
        """A node only logs these failures, so a test would pass beside them."""
        for name, node in self.nodes.items():
            for hook, (_, failure) in group_of(node).services.failures.by_hook.items():
                if hook in ("run", "route", "conditions", "metrics", "not_ready_reason", "serve"):
                    raise StateMachineFault("service", f"{name}: {failure}")

    async def _check_agreement(self) -> None:
        """Raise `StateMachineFault` if nodes that have applied the same have different states."""
        by_index: dict[Index, dict[NodeId, StateMachine]] = {}
        for poll in range(_POLLS_MAX):
            if poll:  # the states are compared without a further wait, in which they could change
                await asyncio.sleep(_POLL_SECONDS)  # a follower learns a little later what is committed
            by_index.clear()
            for name, node in self.nodes.items():
                by_index.setdefault(node.status().applied_index, {})[name] = node.state_machine
            if len(by_index) < 2:
                break
        for machines in by_index.values():
            check_agreement(machines)

    async def __aenter__(self) -> VirtualCluster:
        """Start the cluster in a test that is decorated with `virtual_time`."""
        return await self._start()

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        await self._stop(error)

    # -- using it ---------------------------------------------------------------------------------

    def run(self, work: Coroutine[Any, Any, _R], *, seconds_max: float = SECONDS_MAX) -> _R:
        """Run a coroutine on the cluster's event loop, and return its result.

        For example, `cluster.run(report(node))`. Raises `TimeOver` after `seconds_max` of virtual
        time.
        """
        if self._steps is None or asyncio._get_running_loop() is not None:
            work.close()
            raise _misplaced()
        with self._bridge.taking_turn() if self._bridge is not None else nullcontext():
            return self._steps.run(work, seconds_max)

    def client(self, **options: Any) -> ReplogClient:
        """Create an asyncio client for your application, as under FastAPI's test client.

        It works on any event loop, and takes the options of `ReplogClient`. From its first request
        on, the cluster also runs in real time between the calls of the test.
        """
        assert self._steps is not None, "use it in a `with` block"
        assert self._inner is not None
        with _BRIDGING:  # an application may create its clients in several threads
            self._bridge = bridge = self._bridge or Bridge(self._steps, self._inner)
        return VirtualClient(list(self._inner.addresses.values()), self._steps.loop, bridge.connect, **options)

    def blocking_client(self, **options: Any) -> blocking.ReplogClient:
        """Like `client`, for threads, as in Flask and Django. It closes with the cluster."""
        return self._blocking_clients.enter_context(_BlockingClient(self.client(**options)))

    def call(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """Run a command of a replicated object, like `Node.call`."""
        return self.run(self._connected().call(method, *args, **kwargs))

    def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """Run a query of a replicated object, like `Node.read`."""
        return self.run(self._connected().read(method, *args, **kwargs))

    def propose(self, command: bytes) -> bytes:
        """Propose a command to a `StateMachine`, like `Node.propose`."""
        return self.run(self._connected().propose(command))

    def query(self, request: bytes) -> bytes:
        """Query a `StateMachine`, like `Node.query`."""
        return self.run(self._connected().query(request))

    def http(
        self,
        method: str,
        target: str,
        body: bytes = b"",
        *,
        role: ClientRole | str = ClientRole.ADMIN,
        headers: Mapping[str, str] | None = None,
        node: NodeId = "",
    ) -> tuple[int, bytes]:
        """Call a service's route as a client with `role`, and return the status and the body.

        `target` is the path with its parameters, and `node` is by default the leader. The body of a
        stream is what it sends within five seconds.
        """
        check_bytes("body", body)
        name, responses = node or self.leader(), []

        async def call() -> None:
            served = self.virtual._running(name)
            responses.append(await call_route(served, method, target, body, ClientRole(role), headers or {}))

        self.run(self.virtual._on_machine(name, call()))
        return responses[0]

    def _connected(self) -> ReplogClient:
        if self._client is None:
            self._client = self.virtual.client()
        return self._client

    @property
    def virtual(self) -> VirtualCluster:
        """The underlying `VirtualCluster`, which offers more kinds of fault."""
        assert self._inner is not None, "use it in a `with` block"
        running = asyncio._get_running_loop()
        if running is not None and not isinstance(running, VirtualLoop):
            raise RuntimeError(_NEEDS_TIME)  # a call of a node would wait for ever
        return self._inner

    @property
    def nodes(self) -> Mapping[NodeId, Node]:
        """The running nodes, by name."""
        return self.virtual.nodes

    def leader(self) -> NodeId:
        """Wait for a leader, and return its name."""
        return self.run(self.virtual.leader())

    def advance(self, seconds: float) -> None:
        """Advance virtual time by `seconds`, with every heartbeat. `skip` is faster."""
        self.run(self.virtual.advance(seconds), seconds_max=seconds + SECONDS_MAX)

    def skip(self, seconds: float) -> None:
        """Move cluster time and the date forward by `seconds`. An idle day takes almost no time.

        The state's timers fire in order, each at its time. Nothing renews a lease meanwhile, and a
        sleeping task does not wake earlier.
        """
        self.run(self.virtual.skip(seconds), seconds_max=float("inf"))

    # -- faults -----------------------------------------------------------------------------------

    def kill(self, name: NodeId, *, power: bool = False) -> None:
        """Kill a node's process. With `power`, its disk may lose unsynced data."""
        self.run(_now(lambda: self.virtual.kill(name, power=power)))

    def restart(self, name: NodeId) -> None:
        """Restart a node, killing it first if it is running."""
        self.run(self.virtual.restart(name))

    def cut(self, *names: NodeId) -> None:
        """Partition these nodes from the other nodes and from the test's client, until `heal`."""
        self.run(_now(lambda: self.virtual.cut(*names)))

    def heal(self) -> None:
        """End all partitions."""
        self.run(_now(self.virtual.heal))


class _BlockingClient(blocking.ReplogClient):
    def __init__(self, inner: ReplogClient) -> None:
        super().__init__([inner.leader_address], tls="")
        self._inner = inner


def _misplaced() -> RuntimeError:
    """The error for synchronous use inside a running event loop."""
    return RuntimeError(_IS_TIME if isinstance(asyncio._get_running_loop(), VirtualLoop) else _NEEDS_TIME)


async def _now(work: Callable[[], None]) -> None:
    work()


def cluster(
    make: Callable[[], StateMachine | Objects],
    *,
    size: int = 3,
    seed: int = 0,
    cluster_options: Mapping[str, Any] | None = None,
    node_options: Mapping[str, Any] | None = None,
) -> Cluster:
    """Create a test cluster of nodes `n1`, `n2`, ..., for use in `with` or `async with`.

    Entering the block starts the nodes and waits for a leader.

    - `make`: a class or function that returns a `StateMachine` or replicated objects. It is called
      at each start of a node.
    - `size`: the number of nodes.
    - `seed`: determines the order of events. The same seed gives the same run.
    - `cluster_options`, `node_options`: fields of `ClusterConfig` and `NodeConfig`.
    """
    given: object = make
    if not callable(given):
        name = type(given).__name__
        raise WrongArgument(
            "make", make, f"a factory that creates one for each node: cluster({name}), cluster(lambda: {name}(...))"
        )
    options = {"cluster_options": cluster_options or {}, "node_options": node_options or {}}
    return Cluster(make, size, seed, options)


_Test = Callable[_P, Coroutine[Any, Any, None]]


@overload
def virtual_time(test: _Test[_P], /) -> Callable[_P, None]: ...
@overload
def virtual_time(*, seed: int = 0, seconds_max: float = SECONDS_MAX) -> Callable[[_Test[_P]], Callable[_P, None]]: ...
def virtual_time(test: Any = None, /, *, seed: int = 0, seconds_max: float = SECONDS_MAX) -> Any:
    """Decorate an `async def` test to run it in virtual time, where sleeping takes no real time.

    No pytest plugin is needed. A `Cluster` fixture is passed as its `VirtualCluster`, whose methods
    are awaitable. The test fails if it leaves a task or a connection behind, or exceeds
    `seconds_max` of virtual time.
    """

    def decorate(test: _Test[...]) -> Callable[..., None]:
        @wraps(test)
        def run_test(*args: Any, **kwargs: Any) -> None:
            given = next((each for each in kwargs.values() if isinstance(each, Cluster)), None)
            if given is None:
                run(test(*args, **kwargs), seed=seed, seconds_max=seconds_max)
            else:
                kwargs = {name: each.virtual if each is given else each for name, each in kwargs.items()}
                given.run(test(*args, **kwargs), seconds_max=seconds_max)

        return run_test

    return decorate if test is None else decorate(test)


def encode_call(method: Callable[_P, Any], /, *args: _P.args, **kwargs: _P.kwargs) -> bytes:
    """Encode a call of a replicated method as a command or query for `check_state_machine`.

    For example, `encode_call(flags.put, "dark", True)`.
    """
    known = method_of(method)
    exact = known.encode_exact(*args, **kwargs)
    return exact if any(tags.tag_names(tags.parse(exact))) else known.encode(*args, **kwargs)


def check_agreement(machines: Mapping[NodeId, StateMachine]) -> None:
    """`machines` have applied the same commands. Raises `StateMachineFault` if they differ.

    A nondeterministic command makes the replicas diverge, and no response reveals it.
    """
    for (name, one), (other_name, other) in pairwise(machines.items()):
        for what, here, there in _states(one, other):
            if _encoded(here) != _encoded(there):
                raise StateMachineFault(
                    "determinism",
                    f"{what} is {here!r:.100} on {name}, and {there!r:.100} on {other_name}, after the same commands."
                    f" Every node runs __init__ and each command, so they must be deterministic. {moments.REPLACEMENTS}"
                    " in commands, and look for id() and state outside the object",
                )


def _states(one: StateMachine, other: StateMachine) -> Iterator[tuple[str, object, object]]:
    """What both have, piece by piece, with its name."""
    if not isinstance(one, ObjectMachine) or not isinstance(other, ObjectMachine):
        yield "the state_digest", one.state_digest(), other.state_digest()
        return
    for each in one.own_hosted:
        counterpart = other.hosted.get(each.name)
        if counterpart is not None:
            theirs = vars(counterpart.instance)
            for attribute, value in vars(each.instance).items():
                if attribute in theirs:  # else the nodes run two versions of the program
                    yield f"{each.name}.{attribute}", value, theirs[attribute]


def _encoded(value: object) -> bytes:
    try:
        return comparable(value)
    except (TypeError, ValueError, OverflowError, RecursionError):
        return b""  # a snapshot says so by name
