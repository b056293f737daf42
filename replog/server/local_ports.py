"""Gives each node of `replog up` its own address for a service that has a port (`HasPort`)."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

from replog.errors import ConfigError
from replog.server.config_file import load, read_text
from replog.server.declared_port import declared_port
from replog.server.local_files import LocalNode, free_ports, taken_port, write_atomically
from replog.server.state_machine import module_names
from replog.service import HasPort

SERVICE_PORT_OFFSET: Final = 1000
"""If the user has chosen a node's port, that of its service is this much higher, if free."""
_NODE_SECTION: Final = re.compile(r"(?mi)^[ \t]*\[[ \t]*node[ \t]*\].*\n")
_EMPTY_SETTING: Final = re.compile(r"(?mi)^[ \t]*service[-_]bind[-_]address[ \t]*=.*\n?")


def assign_service_ports(nodes: Iterable[LocalNode], project: Sequence[LocalNode], *, is_beside: bool) -> None:
    """Record an address in the file of each of `nodes` that needs one, where later runs find it.

    No node of the `project` has that port. `is_beside` prefers `SERVICE_PORT_OFFSET` to any port.
    """
    reserved = {port for local in project for port in _ports_of(local)}
    for local in nodes:
        with suppress(ConfigError):  # the node reports that itself
            configuration = load(local.config_path, {})
            if configuration.node.service_bind_address or not _may_have_port(configuration.process.app):
                continue
            port = _port(local.address) + SERVICE_PORT_OFFSET if is_beside else free_ports(1)[0]
            while port in reserved or taken_port(port, 1) is not None:
                port = free_ports(1)[0]
            reserved.add(port)
            text = _EMPTY_SETTING.sub("", read_text(local.config_path))
            line = f'service_bind_address = "127.0.0.1:{port}"\n'
            write_atomically(local.config_path, _NODE_SECTION.sub(rf"\g<0>{line}", text, count=1))


def _may_have_port(app: str) -> bool:
    """An imported application may also have a service that its source does not show."""
    return bool(module_names(app)) and (bool(HasPort.__subclasses__()) or declared_port(app) is not None)


def _ports_of(local: LocalNode) -> list[int]:
    addresses = [local.address]
    with suppress(ConfigError):
        node = load(local.config_path, {}).node
        addresses += [node.bind_address, node.peer_bind_address, node.service_bind_address]
    return [_port(each) for each in addresses if each]


def _port(address: str) -> int:
    return int(address.rpartition(":")[2])
