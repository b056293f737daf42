"""The files of a cluster whose nodes run on this machine.

::

    data/
      cluster.json      the list of nodes, which commands use without `--endpoints`
      lock              held by `replog up` while it runs
      n1/node.toml      configuration of node n1
      n1/node.json      written by the node when it serves: process id and addresses
      n1/node.log       its standard error
      n1/data/          its data directory
      n1/certificates/  its certificate and key
      certificates/     the CA in authority/, and in client/ the admin certificate for commands
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import re
import socket
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, fields, replace
from pathlib import Path
from typing import Final

from replog.config import AUTHORITY_FILE, CertificateFiles, is_loopback
from replog.errors import ConfigError
from replog.filesystem import private
from replog.security.authority import KEY_FILE, Authority
from replog.security.discovery import CLUSTER_FILE
from replog.security.identity import ClientRole
from replog.server.config_file import load, read_text, render
from replog.server.state_machine import EVENTS, KEY_VALUE, SQL
from replog.system import platform
from replog.system.ownership import inherit
from replog.text.escaping import quote
from replog.types import NodeId

_PORTS: Final = (20_000, 32_000)
"""Below the ports that Linux gives to outgoing connections. One of those could be taken between the
moment when it was found free and the start of the node.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalNode:
    node_id: NodeId
    address: str
    directory: str

    @property
    def config_path(self) -> str:
        return f"{self.directory}/node.toml"

    @property
    def ready_path(self) -> str:
        return f"{self.directory}/node.json"

    @property
    def log_path(self) -> str:
        return f"{self.directory}/node.log"

    @property
    def data_dir(self) -> str:
        return f"{self.directory}/data"

    @property
    def certificates(self) -> str:
        return f"{self.directory}/certificates"

    @property
    def has_certificates(self) -> bool:
        """If not, the node uses plaintext."""
        return Path(CertificateFiles.in_directory(self.certificates).certificate).exists()


def plan_nodes(directory: str, count: int, port: int = 0) -> list[LocalNode]:
    """`count` nodes n1, n2, ... in `directory`; nothing is written.

    `port`: the first node's, the others follow; 0: any free ones. Raises `ConfigError`.
    """
    if count < 1:
        raise ConfigError("nodes", count, "at least 1")
    ports = [*range(port, port + count)] if port else free_ports(count)
    root = Path(directory).resolve()
    if str(root).encode(errors="replace").decode() != str(root):
        raise ConfigError("directory", str(root), "a path in UTF-8, as the nodes' TOML files cannot hold another one")
    return [
        LocalNode(
            node_id=f"n{number + 1}", address=f"127.0.0.1:{ports[number]}", directory=str(root / f"n{number + 1}")
        )
        for number in range(count)
    ]


def write_node(
    cluster_id: str,
    local: LocalNode,
    cluster: Mapping[str, object],
    node: Mapping[str, object],
    process: Mapping[str, object],
) -> None:
    """Write the configuration file of one node. Raises `ConfigError` when it is not valid.

    The node uses TLS if it has certificates, and plaintext otherwise.
    """
    if local.has_certificates:
        node = {"certificates": local.certificates, **node}
    elif not node.keys() & {"certificates", "tls_certificate"}:
        node = {"insecure_anywhere": not is_loopback(local.address), **node}
        process = {"insecure": True, **process}
    sections = {
        "cluster": {"cluster_id": cluster_id, **cluster},
        "node": {"node_id": local.node_id, "data_dir": local.data_dir, "bind_address": local.address, **node},
        "process": {"ready_file": local.ready_path, "stop_with_stdin": True, **process},
    }
    write_atomically(str(Path(local.directory, ".gitignore")), "*\n")  # a rehearsal holds production's data
    write_atomically(local.config_path, render(sections))
    load(local.config_path, {})


def change_app(local: LocalNode, app: str) -> None:
    """Make a node that has data run `app`, which may have other objects. Raises `ConfigError`."""
    old = load(local.config_path, {}).process.app
    if old == KEY_VALUE or (old != app and {SQL, EVENTS} & {old, app}):
        error = ConfigError("MACHINE", app, f"{old}, or another --dir")
        remedy = f"Run `replog up {quote(old)}`, or choose another directory with --dir, or name both services"
        error.args = (f"cannot run {app}: {local.data_dir} holds the data of {old}. {remedy}",)
        raise error
    if old != app:
        line = render({"process": {"app": app}}).splitlines()[1]
        text = read_text(local.config_path)
        write_atomically(local.config_path, re.sub(r"""(?mi)^\s*["']?app["']?\s*=.*$""", lambda _: line, text))


def read_cluster(directory: str) -> tuple[str, str, list[LocalNode]]:
    """The full path, cluster id and nodes that `write_list` wrote in `directory`.

    Raises `ConfigError`.
    """
    path = Path(directory) / CLUSTER_FILE
    try:
        content = json.loads(path.read_text(encoding="utf-8"))
        # Other keys are ignored: the first release also listed an `http_address`.
        written = [LocalNode(**{each.name: node[each.name] for each in fields(LocalNode)}) for node in content["nodes"]]
        root = path.parent.resolve()
        nodes = [_relocated(local, root) for local in written]
        if nodes != written:
            write_list(root, content["cluster_id"], nodes)
        return str(root), content["cluster_id"], nodes
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise ConfigError(
            "directory", directory, f"one with a {CLUSTER_FILE} that `replog up` wrote ({error})"
        ) from None


def taken_port(first: int, count: int) -> int | None:
    """The first of `count` ports from `first` on that is in use; None: all are free."""
    for port in range(first, first + count):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, platform.REUSE_ADDRESS)  # as a node does
            try:
                probe.bind(("127.0.0.1", port))
                probe.listen()
            except OSError:
                return port
    return None


def free_ports(count: int) -> list[int]:
    """Unused loopback ports. For about a minute, no process on this machine gets them again."""
    chance = random.Random()
    found: list[int] = []
    while len(found) < count:
        port = chance.randrange(*_PORTS)
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            _reserve(probe)
        if port not in found:
            found.append(port)
    return found


def _reserve(probe: socket.socket) -> None:
    """Leave the port of `probe` in TIME_WAIT, so that two launchers cannot both pick it.

    A server, which sets SO_REUSEADDR, can bind such a port. Another probe, which does not, cannot.
    """
    # Best effort: the port is usable without a reservation too.
    with contextlib.suppress(OSError):
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, platform.REUSE_ADDRESS)
        probe.settimeout(1.0)
        probe.listen()
        with socket.create_connection(probe.getsockname(), timeout=1.0):
            probe.accept()[0].close()  # the side that closes first is the one that waits


def _relocated(local: LocalNode, root: Path) -> LocalNode:
    """`local` in the cluster's directory `root`.

    A cluster that was moved or copied must not work on the files at its former path.
    """
    home = str(root / local.node_id)
    if local.directory == home:
        return local
    moved = replace(local, directory=home)
    config = Path(moved.config_path)
    if config.exists():
        write_atomically(
            moved.config_path, read_text(moved.config_path).replace(_in_toml(local.directory), _in_toml(home))
        )
    return moved


def _in_toml(path: str) -> str:
    """`path` as `render` writes it, with its escapes."""
    return render({"": {"": path}}).split('"')[1]


def write_list(root: Path, cluster_id: str, nodes: list[LocalNode]) -> None:
    content = {"cluster_id": cluster_id, "nodes": [asdict(local) for local in nodes]}
    write_atomically(str(root / CLUSTER_FILE), json.dumps(content, indent=2) + "\n")


def write_atomically(path: str, text: str) -> None:
    """Write a temporary file and rename it, so that readers never see a partial one."""
    with open(path + ".tmp", "w", encoding="utf-8", errors="surrogateescape", opener=private) as file:
        inherit(file.fileno(), path)
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    platform.replace(path + ".tmp", path)


def client_files(root: str) -> CertificateFiles | None:
    """The client certificate of the cluster in `root`, or None if it uses plaintext."""
    files = CertificateFiles.in_directory(f"{root}/certificates/client")
    return files if Path(files.certificate).exists() else None


def certify(root: str, nodes: Iterable[LocalNode]) -> None:
    """Create the CA and the client and node certificates, if missing. Raises `ConfigError`."""
    where = f"{root}/certificates/authority"
    authority = (Authority.open if Path(where, AUTHORITY_FILE).exists() else Authority.create)(where)
    if client_files(root) is None:
        authority.certify_client(f"{root}/certificates/client", "local", ClientRole.ADMIN)
    for local in nodes:
        if not local.has_certificates:
            authority.certify_node(local.certificates, local.node_id)


def renew(root: str, nodes: Iterable[LocalNode]) -> None:
    """Renew certificates that expire soon, and replace those deleted by `replog cert revoke`.

    Does nothing if the CA key is absent. Raises `ConfigError`.
    """
    where = f"{root}/certificates/authority"
    if Path(where, KEY_FILE).exists():
        authority, known = Authority.open(where), list(nodes)
        certify(root, known)
        for directory in (f"{root}/certificates/client", *(local.certificates for local in known)):
            authority.renew_if_due(directory)
