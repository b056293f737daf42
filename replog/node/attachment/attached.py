"""`AttachedServices`: calls a node's services as one, and contains their failures."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from inspect import ismethod, unwrap
from threading import get_ident
from types import FunctionType, MethodType
from typing import Any, Final, TypeVar, cast

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from replog.errors import DiskFull, NodeStopped, OutcomeUnknown, TryElsewhere, TryLater
from replog.net.scheduling import Tasks
from replog.node.attachment.roles import RequestRoles, overrides
from replog.node.driver.owner import Owner
from replog.replica.application.failures import Failures
from replog.service import HasServices, Request, Route, Service, ServiceContext
from replog.service.built_in import BuiltInService
from replog.statemachine import StateMachine
from replog.text.loggers import named_logger

logger = named_logger("replog.node")

_S = TypeVar("_S")
DRAIN_SECONDS_MAX: Final = 8.0
"""`replog up` allows 15 s for the whole stop."""
_CANCEL_SECONDS_MAX: Final = 1.0
_BACKOFF_SECONDS_MIN: Final = 0.25
_BACKOFF_SECONDS_MAX: Final = 10.0
_OUTAGES: Final = (TryLater, TryElsewhere, OutcomeUnknown, DiskFull, NodeStopped)
"""These errors come from the state of the cluster, so they do not count as a service's failures."""


class AttachedServices:
    """Use it on the node's event loop. Other threads may call `conditions` and `metrics`."""

    def __init__(self, machine: StateMachine, context: ServiceContext, failures: Failures) -> None:
        self._all = _services_of(machine, context)
        self.failures = failures
        self.built_in = self.find(BuiltInService) or BuiltInService(context)
        self.roles = RequestRoles(self._all, failures)
        self.resources: dict[str, Callable[[Request], Route | None]] = {}
        for service in self._all:
            for name, resource in service.routes().items():
                if not name or "/" in name or name in self.resources:
                    raise ValueError(f"{type(service).__name__}.routes: {name!r} is not one unused segment of a path")
                self.resources[name] = resource
        self._conditions: dict[str, str] = {}
        self._owner: Owner | None = None
        self._thread = 0
        self._tasks = Tasks()

    def find(self, kind: type[_S]) -> _S | None:
        return next((each for each in self._all if isinstance(each, kind)), None)

    def connect(self, owner: Owner) -> None:
        self._owner, self._thread = owner, get_ident()
        self.built_in.connect()

    def start(self) -> None:
        for service in self._all:
            if overrides(service, "run"):
                self._tasks.start(self._keep_running(service), "replog-service")

    async def drain(self) -> None:
        draining = [
            self._tasks.start(self._succeeds("drain", each.drain), "replog-drain")
            for each in self._all
            if overrides(each, "drain")
        ]
        if draining:
            for overdue in (await asyncio.wait(draining, timeout=DRAIN_SECONDS_MAX))[1]:
                overdue.cancel()
                self.failures.add("drain", None, f"it was cancelled after {DRAIN_SECONDS_MAX:g} s")

    async def stop(self) -> None:
        for task in (tasks := [*self._tasks]):
            task.cancel()
        if tasks and (await asyncio.wait(tasks, timeout=_CANCEL_SECONDS_MAX))[1]:
            self.failures.add("run", None, "it has ignored its cancellation, and the node stops without it")

    def conditions(self) -> dict[str, str]:
        """The services' conditions now, or the last ones while their state must not be read."""
        owner = self._owner
        if owner and get_ident() == self._thread and not owner.has_ended and owner.replica.state.snapshots.has_state:
            found: dict[str, str] = {}
            for service in self._all:
                try:
                    found |= {str(kind): str(text or "") for kind, text in service.conditions().items()}
                except Exception as error:  # noqa: BLE001 - the status must stay available
                    self.failures.add("conditions", None, error)
            self._conditions = found
        return self._conditions

    def metrics(self) -> list[Metric]:
        found: list[Metric] = []
        for service in self._all:
            try:
                for each in cast("Iterable[Metric | Collector]", service.metrics()):
                    found += [each] if isinstance(each, Metric) else each.collect()  # such as a Counter
            except Exception as error:  # noqa: BLE001 - the other metrics must stay available
                self.failures.add("metrics", None, error)
        return found

    def continues_read(self, request: bytes) -> bool:
        with suppress(Exception):  # the client repeats the query at a node that can report the error
            return any(each.continues_read(request) for each in self._all)
        return False

    async def _keep_running(self, service: Service) -> None:
        assert self._owner is not None
        clock, pause = asyncio.get_running_loop().time, 0.0
        began = clock()
        while not await self._succeeds("run", service.run) and not self._owner.has_ended:
            was_healthy = clock() - began > _BACKOFF_SECONDS_MAX
            pause = _BACKOFF_SECONDS_MIN if was_healthy or not pause else min(2 * pause, _BACKOFF_SECONDS_MAX)
            await asyncio.sleep(pause)
            began = clock()

    async def _succeeds(self, hook: str, work: Callable[[], Awaitable[None]]) -> bool:
        try:
            await work()
        except (Exception, asyncio.CancelledError) as error:  # the latter may come from a child task
            if (task := asyncio.current_task()) is not None and task.cancelling():
                raise asyncio.CancelledError from error
            if not isinstance(error, _OUTAGES):
                self.failures.add(hook, None, error)
            return False
        return True


def _services_of(machine: StateMachine, context: ServiceContext) -> Sequence[Service]:
    """Raises `TypeError` for the mistakes that would leave admin commands unprotected."""
    name = f"{type(machine).__name__}.node_services"
    if not isinstance(machine, HasServices):
        return _services_without_mixin(machine, context)
    found: object = machine.node_services(context)
    services: list[Any] = [*found] if isinstance(found, list | tuple) else [found]
    if not all(isinstance(each, Service) for each in services):
        raise TypeError(f"{name} returned {found!r:.80}, not a list of instances of replog.service.Service")
    definers = [each for each in type(machine).__mro__ if "node_services" in vars(each) and each is not HasServices]
    extends_built_in = any(each.__module__.startswith("replog.") for each in definers)
    if extends_built_in and not any(isinstance(each, BuiltInService) for each in services):
        raise TypeError(f"{name} must include the services of super().node_services(context)")
    return services


def _services_without_mixin(machine: StateMachine, context: ServiceContext) -> Sequence[Service]:
    """A wrapper may forward the method with `__getattr__`, and any class may have a namesake."""
    method = None
    with suppress(Exception):  # a wrapper may have nothing to forward to until it is opened
        method = getattr(machine, "node_services", None)
    # The roles of a built-in machine would refuse the commands that a released wrapper has added.
    if not ismethod(method) or method.__module__.startswith("replog."):
        return ()
    if isinstance(method.__self__, HasServices):
        return _services_of(cast("StateMachine", method.__self__), context)
    name = f"{type(machine).__name__}.node_services"
    if _is_defined_beside_a_service(method):
        raise TypeError(f"{name} needs the base class replog.service.HasServices")
    logger.warning("%s is not called. If it creates services, add the base class replog.service.HasServices", name)
    return ()


def _is_defined_beside_a_service(method: MethodType) -> bool:
    """Whether the module of `method` defines or imports one of the application's `Service` classes.

    The author has then forgotten the mixin, and the service's roles would protect nothing. Any
    other method may be a namesake in a program that predates services, so it must not be called.
    """
    function = unwrap(method.__func__)
    values = list(function.__globals__.values()) if isinstance(function, FunctionType) else []
    classes = (each for each in values if issubclass(type(each), type))  # `isinstance` would evaluate a lazy proxy
    return any(
        each is not Service and issubclass(each, Service) and not issubclass(each, BuiltInService) for each in classes
    )
