"""Services: what a state machine needs of its node beyond commands and queries.

A `Service` adds HTTP routes, roles, warnings and background work, and with `HasPort` a port. Every
node that hosts a state machine, embedded or served, gets its services from `node_services`::

    class Store(replog.StateMachine):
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
    from replog.service.interface import Service, ServiceContext
    from replog.service.port import Connection, HasPort
else:  # clients use `check`, `leases` and `requests`, and need none of these
    __getattr__, __dir__ = lazy(
        __name__,
        {
            "http": ["ClientRole", "HttpError", "Request", "Route"],
            "interface": ["Service", "ServiceContext"],
            "port": ["Connection", "HasPort"],
        },
    )

__all__ = [
    "ClientRole",
    "Connection",
    "HasPort",
    "HttpError",
    "Request",
    "Route",
    "Service",
    "ServiceContext",
]
