"""`AttachedServices`: calls a node's services as one, and contains their failures."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from threading import get_ident
from typing import Any, TypeVar, cast

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from replog.errors import StateMachineFailed
from replog.node.attachment.containment import attempt
from replog.node.attachment.lifecycle import Lifecycles
from replog.node.attachment.roles import RequestRoles, overrides
from replog.node.driver.owner import Owner
from replog.replica.application.failures import Failures
from replog.service import HasPort, Request, Route, Service, ServiceContext
from replog.service.built_in import BuiltInService
from replog.statemachine import StateMachine
from replog.text.escaping import readable
from replog.text.loggers import named_logger

logger = named_logger("replog.node")

_S = TypeVar("_S")


class AttachedServices:
    """Use it on the node's event loop. Any thread may ask for conditions, readiness and metrics."""

    def __init__(self, machine: StateMachine, context: ServiceContext, failures: Failures) -> None:
        with _without_exit("node_services"):
            self._all = _services_of(machine, context)
        self.lifecycles = Lifecycles(self._all, failures)
        self.failures = failures
        self.with_port = _service_with_port(self._all)
        self.built_in = self.find(BuiltInService) or BuiltInService(context)
        self.roles = RequestRoles(self._all, failures)
        self.resources: dict[str, Callable[[Request], Route | None]] = {}
        for service in self._all:
            with _without_exit("routes"):
                routes = service.routes()
            for name, resource in routes.items():
                if not name or "/" in name or name in self.resources:
                    raise ValueError(f"{type(service).__name__}.routes: {name!r} is not one unused segment of a path")
                self.resources[name] = resource
        self._conditions: dict[str, str] = {}
        self._not_ready_reason = "the services are starting"
        self._owner: Owner | None = None
        self._thread = 0

    def find(self, kind: type[_S]) -> _S | None:
        return next((each for each in self._all if isinstance(each, kind)), None)

    def connect(self, owner: Owner) -> None:
        self._owner, self._thread = owner, get_ident()
        self.built_in.connect()

    def omit_resources(self) -> None:
        """For a node that only replays a log, while the real one holds the services' resources."""
        self._all = [each for each in self._all if not _holds_resources(each)]
        self.with_port = None
        self.lifecycles = Lifecycles(self._all, self.failures)

    def _may_read_state(self) -> bool:
        if (owner := self._owner) is None or get_ident() != self._thread:
            return False
        return not owner.has_ended and owner.replica.state.snapshots.has_state

    def conditions(self) -> dict[str, str]:
        """The services' conditions now, or the last ones while their state must not be read."""
        if self._may_read_state():
            found: dict[str, str] = {}
            for service in self._all:
                found |= attempt(self.failures, "conditions", partial(_conditions_of, service), dict[str, str]())
            self._conditions = found
        return self._conditions

    def not_ready_reason(self) -> str:
        """Why a service is not ready now, or the last reason while its state must not be read."""
        if (services := [each for each in self._all if overrides(each, "not_ready_reason")]) and self._may_read_state():
            self._not_ready_reason = "; ".join(filter(None, map(self._reason_of, services)))
        return self._not_ready_reason if services else ""

    def _reason_of(self, service: Service) -> str:
        failed = "not_ready_reason has failed; see the node's log"
        reason = attempt(self.failures, "not_ready_reason", lambda: readable(service.not_ready_reason() or ""), failed)
        return reason and f"{type(service).__name__}: {reason}"

    def metrics(self) -> list[Metric]:
        return [
            family
            for service in self._all
            for family in attempt(self.failures, "metrics", partial(_metrics_of, service), list[Metric]())
        ]

    def continues_read(self, request: bytes) -> bool:
        return attempt(
            self.failures, "continues_read", lambda: any(each.continues_read(request) for each in self._all), False
        )


def _holds_resources(service: Service) -> bool:
    return isinstance(service, HasPort) or any(
        overrides(service, hook) for hook in ("start", "not_ready_reason", "stop")
    )


def _conditions_of(service: Service) -> dict[str, str]:
    return {_encodable(kind): _encodable(text or "") for kind, text in service.conditions().items()}


def _encodable(value: object) -> str:
    return str(value).encode(errors="backslashreplace").decode()


def _metrics_of(service: Service) -> list[Metric]:
    found: list[Metric] = []
    for each in cast("Iterable[Metric | Collector]", service.metrics()):
        found += [each] if isinstance(each, Metric) else each.collect()  # such as a Counter
    return found


@contextmanager
def _without_exit(hook: str) -> Iterator[None]:
    """A `SystemExit` would end the process without a message, and perhaps with the code 0."""
    try:
        yield
    except SystemExit as error:
        raise StateMachineFailed(hook, None, f"SystemExit: {readable(error)}") from error


def _service_with_port(services: Sequence[Service]) -> HasPort | None:
    found = [each for each in services if isinstance(each, HasPort)]
    if len(found) > 1:
        names = " and ".join(type(each).__name__ for each in found)
        raise TypeError(f"only one service may have a port, but {names} do")
    for each in found:
        if type(port := getattr(each, "default_port", None)) is not int or not 0 < port <= 65535:
            raise TypeError(f"{type(each).__name__}.default_port must be a number from 1 to 65535, not {port!r:.40}")
    return next(iter(found), None)


def _services_of(machine: StateMachine, context: ServiceContext) -> Sequence[Service]:
    """Raises `TypeError` for the mistakes that would leave admin commands unprotected."""
    name = f"{type(machine).__name__}.node_services"
    found: object = machine.node_services(context)
    services: list[Any] = [*found] if isinstance(found, list | tuple) else [found]
    if not all(isinstance(each, Service) for each in services):
        raise TypeError(f"{name} returned {found!r:.80}, not a list of instances of replog.service.Service")
    definers = [each for each in type(machine).__mro__ if "node_services" in vars(each) and each is not StateMachine]
    extends_built_in = any(each.__module__.startswith("replog.") for each in definers)
    if extends_built_in and not any(isinstance(each, BuiltInService) for each in services):
        raise TypeError(f"{name} must include the services of super().node_services(context)")
    return services
