"""The listener of the deprecated setting `http_address`.

Operators exposed that address in the knowledge that it serves monitoring only. So it offers neither
the status page nor etcd's JSON gateway. Certificates and roles apply as on `bind_address`.
"""

from __future__ import annotations

from typing import Final

from prometheus_client import CollectorRegistry

from replog.config import NodeConfig
from replog.deprecated import settings
from replog.net.certificates import Certificates
from replog.net.http1 import Response
from replog.net.listener import Listener
from replog.net.slots import ConnectionSlots
from replog.node.pages import Pages, Reason
from replog.node.services.roles import Roles

_CONNECTIONS_MAX: Final = 64


def of(config: NodeConfig) -> str:
    return str(settings.value("http_address", config))


def listener(
    config: NodeConfig,
    registry: CollectorRegistry,
    alive: Reason,
    ready: Reason,
    roles: Roles,
    certificates: Certificates | None,
) -> Listener | None:
    """An unbound listener; None if the setting is not used."""
    if not of(config):
        return None
    index = {"/": lambda: Response(200, b"/metrics\n/livez\n/readyz\n")}
    return Listener(
        handle=Pages(registry, alive=alive, ready=ready, more=index, roles=roles).answer,
        upgrades={},
        http2=None,
        certificates=certificates,
        slots=ConnectionSlots(_CONNECTIONS_MAX, config.caller_bytes_max),
        audit=roles.audit,
    )
