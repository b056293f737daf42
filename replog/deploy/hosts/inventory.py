"""`replog-hosts.toml`, which names a cluster and the machine of each of its nodes.

The file belongs in git. Every clone thus reaches the same containers and volumes on the hosts.
"""

from __future__ import annotations

import ipaddress
import json
import re
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from replog.deploy import layout
from replog.deploy.cluster import FIVE, THREE
from replog.deploy.host import Failure
from replog.deploy.hosts.environment import DEFAULT, Environment, named_in
from replog.security.pem import write_file
from replog.text.decoding import decode

_NAME: Final = r"[A-Za-z0-9_][A-Za-z0-9_.-]*"
_SSH: Final = re.compile(rf"(?:({_NAME})@)?({_NAME}|\[[0-9A-Fa-f:.]+\])(?::([0-9]{{1,5}}))?")
"""No part can begin with a hyphen, so ssh never takes one for an option."""
_PROJECT: Final = re.compile(r"[a-z0-9]+([_-][a-z0-9]+)*")
_HEADING: Final = """\
# The machines of this cluster. Commit this file, and never change `project`, which leads to the data.
# The commands that replace a host or change the number of nodes rewrite it.
#
# ssh       [USER@]HOST[:PORT], or a name from ~/.ssh/config
# address   the name or IP address at which the other nodes and the clients reach the machine
"""


def way_to_certificates(link: Path) -> str:
    """Say how a clone gets the CA. It cannot tell whether another clone has started the cluster."""
    program = f"replog compose{Environment(link.name.partition('.')[2]).option}"
    return (
        f"If the cluster is new, start it with `{program} up`. If a teammate has started it, copy"
        f" {(link / 'certificates/authority').as_posix()} from that clone, and run `{program} certificates`"
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    ssh: str
    address: str

    def __post_init__(self) -> None:
        """Raises `Failure`."""
        parts_of(self.ssh)
        try:
            parsed = ipaddress.ip_address(self.address)
            is_local = parsed.is_loopback or parsed.is_unspecified
        except ValueError:
            if not re.fullmatch(_NAME, self.address):
                raise Failure(
                    f"invalid address {self.address!r}: give a name or an IP address, without a port"
                ) from None
            is_local = self.address.lower() == "localhost"
        if is_local:
            raise Failure(f"other machines cannot reach {self.ssh} at {self.address}; write it as {self.ssh}=ADDRESS")

    def is_called(self, name: str) -> bool:
        return name in (self.ssh, parts_of(self.ssh)[1], self.address)


def parts_of(ssh: str) -> tuple[str, str, str]:
    """Return the user, the host and the port of an SSH destination. Raises `Failure`."""
    if (found := _SSH.fullmatch(ssh)) is None:
        raise Failure(f"invalid host {ssh!r}: write [USER@]HOST[:PORT], with an IPv6 address in brackets")
    return found[1] or "", found[2].strip("[]"), found[3] or ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Inventory:
    project: str
    """The name of the node's container on each host, and the prefix of its volumes and image."""
    port: int
    machines: Mapping[str, Machine]
    """The machine of each node."""
    environment: Environment = DEFAULT

    def __post_init__(self) -> None:
        """Raises `Failure`."""
        if not _PROJECT.fullmatch(self.project):
            raise Failure("`project` must consist of lowercase letters and digits, joined by - or _")
        if type(self.port) is not int or not 1024 <= self.port <= 65535:
            raise Failure("`port` must be a number from 1024 to 65535")
        if tuple(self.machines) not in (THREE, FIVE):
            raise Failure(f"a cluster needs node1 to node3, or to node5, but there are {len(self.machines)} hosts")
        addresses = [machine.address.lower() for machine in self.machines.values()]
        if repeated := next((each for each in addresses if addresses.count(each) > 1), None):
            raise Failure(f"two nodes have the address {repeated}, but each needs a machine of its own")

    @property
    def kept(self) -> Path:
        """The operator's directory for the CA, the client certificate and the backups."""
        return layout.kept_directory(self.project)

    @property
    def client_certificates(self) -> Path:
        return self.kept / "certificates/client"

    @property
    def endpoints(self) -> list[str]:
        return [self.endpoint(node) for node in self.machines]

    def endpoint(self, node: str) -> str:
        address = self.machines[node].address
        return f"[{address}]:{self.port}" if ":" in address else f"{address}:{self.port}"

    def node_called(self, name: str) -> str | None:
        """Return the node that has this id, or whose machine has this name or address."""
        return next((node for node, machine in self.machines.items() if name == node or machine.is_called(name)), None)


def read(directory: Path | str = ".", environment: Environment = DEFAULT) -> Inventory | None:
    """Return the inventory in `directory`, or None if it has none. Raises `Failure`."""
    path = Path(directory, environment.inventory_file)
    try:
        data = path.read_bytes()
    except (FileNotFoundError, NotADirectoryError):
        return None
    try:
        values = tomllib.loads(decode(data))
        return _inventory(values, environment)
    except (Failure, ValueError) as error:
        raise Failure(f"{path}: {error}") from None


def read_all(directory: Path | str = ".") -> list[Inventory]:
    """Return the inventories of all environments of a deployment. Raises `Failure`."""
    return [*filter(None, (read(directory, each) for each in (DEFAULT, *named_in(directory))))]


def _inventory(values: object, environment: Environment) -> Inventory:
    project, port, nodes = _exactly(values, "the file", "project", "port", "nodes")
    if not isinstance(project, str) or not isinstance(nodes, dict):
        raise Failure("`project` must be a string, and `nodes` a table")
    machines = {node: _machine(node, nodes[node]) for node in sorted(nodes)}
    return Inventory(project=project, port=port, machines=machines, environment=environment)


def _machine(node: str, values: object) -> Machine:
    ssh, address = _exactly(values, node, "ssh", "address")
    if not isinstance(ssh, str) or not isinstance(address, str):
        raise Failure(f"`ssh` and `address` of {node} must be strings")
    return Machine(ssh=ssh.strip(), address=address.strip().strip("[]"))


def _exactly(values: object, place: str, *names: str) -> list[Any]:
    if not isinstance(values, dict) or values.keys() != set(names):
        found = ", ".join(values) if isinstance(values, dict) else repr(values)
        raise Failure(f"{place} must have exactly {', '.join(names)}, but has {found or 'nothing'}")
    return [values[name] for name in names]


def write(inventory: Inventory, directory: Path | str = ".") -> None:
    lines = [f'project = "{inventory.project}"', f"port = {inventory.port}", "", "[nodes]"]
    lines += [
        f"{node} = {{ ssh = {json.dumps(machine.ssh)}, address = {json.dumps(machine.address)} }}"
        for node, machine in inventory.machines.items()
    ]
    path = Path(directory, inventory.environment.inventory_file)
    write_file(str(path), (_HEADING + "\n".join(lines) + "\n").encode(), 0o644)
