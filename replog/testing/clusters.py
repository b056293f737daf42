"""Three nodes for a test of yours: in this process, in virtual time, in some milliseconds.

::

    def test_a_flag_survives_the_leader() -> None:
        flags = Flags()
        with replog.testing.cluster(Flags) as cluster:
            cluster.call(flags.put, "dark", True)
            cluster.kill(cluster.leader())
            assert cluster.read(flags.get, "dark")

An `async def` test gets virtual time by a decorator, and can use nodes and clients as the program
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
from collections.abc import Callable, Coroutine, Mapping
from functools import wraps
from types import TracebackType
from typing import Any, Final, ParamSpec, Self, TypeVar, overload

from replog.client import ReplogClient
from replog.node.node import Node
from replog.objects.binding import method_of
from replog.objects.machine import Objects
from replog.statemachine import StateMachine
from replog.testing.machines.agreement import check_agreement
from replog.testing.shell.cluster import VirtualCluster
from replog.testing.shell.loop import VirtualLoop
from replog.testing.shell.running import Steps, run
from replog.types import Index, NodeId
from replog.validation.arguments import WrongArgument

__tracebackhide__ = True
"""pytest shows the user's test, and not the way through this module."""

_P = ParamSpec("_P")
_R = TypeVar("_R")
SECONDS_MAX: Final = 3600.0
"""Of virtual time, for one step or an `async def` test. It takes some ten seconds."""
_LOOKS_MAX: Final = 10
_LOOK_SECONDS: Final = 0.1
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
"""The usual times, in fewer ticks: a test spends its time on ticks."""


class Cluster:
    """A running cluster for a plain `def` test. Made by `cluster`.

    Time goes by only while one of its methods runs. Calls go to the leader, as those of a client.
    """

    def __init__(self, make: Callable[[], StateMachine | Objects], size: int, seed: int, options: Any) -> None:
        self._make = make
        self._size = size
        self._seed = seed
        self._options = options
        self._steps: Steps | None = None
        self._inner: VirtualCluster | None = None
        self._client: ReplogClient | None = None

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
        assert self._inner is None, "a cluster is used once; make a new one"
        inner = self._inner = VirtualCluster(
            self._make,
            count=self._size,
            cluster_options={**_TIMES, **self._options.get("cluster_options", {})},
            node_options=self._options.get("node_options"),
        )
        try:
            await inner.start()
            await inner.leader()
        except BaseException:
            await inner.stop()
            raise
        return inner

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._steps is not None
        try:
            self.run(self._stop(error))
        finally:
            left = self._steps.end()
        if left and error is None:
            raise left from self._steps.first_error()

    async def _stop(self, error: BaseException | None) -> None:
        """`error`: with which the test has ended."""
        try:
            if self._client is not None:
                await self._client.close()
            if error is None:
                await self._check_agreement()
        finally:
            await self.virtual.stop()

    async def _check_agreement(self) -> None:
        """Raise `StateMachineFault` if nodes that have applied the same have different states."""
        by_index: dict[Index, dict[NodeId, StateMachine]] = {}
        for _ in range(_LOOKS_MAX):
            by_index.clear()
            for name, node in self.nodes.items():
                by_index.setdefault(node.status().applied_index, {})[name] = node.state_machine
            if len(by_index) < 2:
                break
            await asyncio.sleep(_LOOK_SECONDS)  # a follower learns a little later what is committed
        for machines in by_index.values():
            check_agreement(machines)

    async def __aenter__(self) -> VirtualCluster:
        """For an `async def` test, which has virtual time already."""
        return await self._start()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._stop(error)

    # -- using it ---------------------------------------------------------------------------------

    def run(self, work: Coroutine[Any, Any, _R], *, seconds_max: float = SECONDS_MAX) -> _R:
        """Run a coroutine of yours to its end, among the nodes: ``cluster.run(report(node))``.

        Raises what it raises, and `TimeOver` after `seconds_max` of virtual time.
        """
        if self._steps is None or asyncio._get_running_loop() is not None:
            work.close()
            raise _misplaced()
        return self._steps.run(work, seconds_max)

    def call(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """Run a command: ``cluster.call(flags.put, "dark", True)``. As `Node.call`."""
        return self.run(self._user().call(method, *args, **kwargs))

    def read(self, method: Callable[_P, _R], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """Ask a query: ``cluster.read(flags.get, "dark")``. As `Node.read`."""
        return self.run(self._user().read(method, *args, **kwargs))

    def propose(self, command: bytes) -> bytes:
        """For a `StateMachine`. As `Node.propose`."""
        return self.run(self._user().propose(command))

    def query(self, request: bytes) -> bytes:
        """For a `StateMachine`. As `Node.query`."""
        return self.run(self._user().query(request))

    def _user(self) -> ReplogClient:
        if self._client is None:
            self._client = self.virtual.client()
        return self._client

    @property
    def virtual(self) -> VirtualCluster:
        """The cluster as an `async def` test has it, with more faults."""
        assert self._inner is not None, "use it in a `with` block"
        running = asyncio._get_running_loop()
        if running is not None and not isinstance(running, VirtualLoop):
            raise RuntimeError(_NEEDS_TIME)  # a call of a node would wait for ever
        return self._inner

    @property
    def nodes(self) -> Mapping[NodeId, Node]:
        """Those that run, for `run` and for a look at their state."""
        return self.virtual.nodes

    def leader(self) -> NodeId:
        """The name of the node that leads. Waits until there is one."""
        return self.run(self.virtual.leader())

    def advance(self, seconds: float) -> None:
        """Let time go by."""
        self.run(self.virtual.advance(seconds), seconds_max=seconds + SECONDS_MAX)

    # -- faults -----------------------------------------------------------------------------------

    def kill(self, name: NodeId, *, power: bool = False) -> None:
        """End a node's process. With `power`, what was not synced may be lost."""
        self.run(_now(lambda: self.virtual.kill(name, power=power)))

    def restart(self, name: NodeId) -> None:
        """Start a node again, after `kill` or instead of it."""
        self.run(self.virtual.restart(name))

    def cut(self, *names: NodeId) -> None:
        """Part these nodes from all others, and from the test. `heal` ends it."""
        self.run(_now(lambda: self.virtual.cut(*names)))

    def heal(self) -> None:
        """All connections work again."""
        self.run(_now(self.virtual.heal))


def _misplaced() -> RuntimeError:
    """For an `async def` test, whose loop cannot run another one."""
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
    """Nodes `n1`, `n2`, `n3` with a leader: ``with replog.testing.cluster(Flags) as cluster:``.

    `make` is called for each node. It is a class, or a function that makes a `StateMachine` or
    replicated objects. `seed`: another one gives another order of events, the same one the same.
    The options are fields of `ClusterConfig` and `NodeConfig`.
    """
    given: object = make
    if not callable(given):
        name = type(given).__name__
        raise WrongArgument(
            "make", make, f"what makes one for each node: cluster({name}), cluster(lambda: {name}(...))"
        )
    options = {"cluster_options": cluster_options or {}, "node_options": node_options or {}}
    return Cluster(make, size, seed, options)


_Test = Callable[_P, Coroutine[Any, Any, None]]


@overload
def virtual_time(test: _Test[_P], /) -> Callable[_P, None]: ...
@overload
def virtual_time(*, seed: int = 0, seconds_max: float = SECONDS_MAX) -> Callable[[_Test[_P]], Callable[_P, None]]: ...
def virtual_time(test: Any = None, /, *, seed: int = 0, seconds_max: float = SECONDS_MAX) -> Any:
    """Make a plain test of an `async def` one, in which nobody really waits in a pause.

    It needs no plugin of pytest. A fixture that is a `Cluster` comes as its `VirtualCluster`, whose
    methods can be awaited. The test fails if a task or a connection is left at its end, and if it
    lasts longer than `seconds_max` of virtual time.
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
    """The bytes of a call, for `check_state_machine`: ``encode_call(flags.put, "dark", True)``."""
    return method_of(method).encode(*args, **kwargs)
