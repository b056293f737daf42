"""Services: what a state machine needs of its node beyond commands and queries.

A `Service` adds HTTP routes, roles, warnings, background work and a drain, and with mixins a start,
a stop and a port. A state machine with the mixin `HasServices` gets its services on every node
that hosts it, embedded or served::

    class Store(replog.StateMachine, HasServices):
        def node_services(self, context):
            return [StoreService(context)]

    class StoreService(Service):
        def command_role(self, command):
            return ClientRole.WRITER if command.startswith(b"put ") else ClientRole.ADMIN

The key-value store, SQL, the event log and replicated objects attach in the same way.
"""

from typing import TYPE_CHECKING

from replog._exports import lazy

if TYPE_CHECKING:
    from replog.security.identity import ClientRole
    from replog.service.http import HttpError, Request, Route
    from replog.service.interface import HasLifecycle, HasServices, Service, ServiceContext
    from replog.service.port import Connection, HasPort
else:  # clients use `check`, `leases` and `requests`, and need none of these
    __getattr__, __dir__ = lazy(
        __name__,
        {
            "http": ["ClientRole", "HttpError", "Request", "Route"],
            "interface": ["HasLifecycle", "HasServices", "Service", "ServiceContext"],
            "port": ["Connection", "HasPort"],
        },
    )

__all__ = [
    "ClientRole",
    "Connection",
    "HasLifecycle",
    "HasPort",
    "HasServices",
    "HttpError",
    "Request",
    "Route",
    "Service",
    "ServiceContext",
]
