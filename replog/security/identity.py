"""Certificate identities: a node, or a client with a user name and a role.

The identity is a URI in the subject alternative names, or a DNS name if there is no such URI::

    replog:node/<node id>           <node id>.node.replog
    replog:client/<user>/<role>     <user>.<role>.client.replog

The common name repeats the node ID or user for etcd tools; replog does not use it. Callers must
first verify the certificate against the cluster's CA, as the TLS handshake does.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Final, Literal

from replog.errors import ConfigError

if TYPE_CHECKING:
    from cryptography import x509

Kind = Literal["node", "client"]

_URI = re.compile(
    r"replog:(?:node/(?P<node>[A-Za-z0-9._-]{1,64})"
    r"|client/(?P<user>[A-Za-z0-9._@-]{1,64})/(?P<role>monitor|reader|writer|admin))"
)
_SCHEME: Final = "replog:"
_NODE_SUFFIX: Final = ".node.replog"
_CLIENT_SUFFIX: Final = ".client.replog"
CERTIFIED_NAME: Final = "replog"
"""The DNS name in the certificate of every node."""


class ClientRole(Enum):
    """A client's permissions. Each role includes the preceding ones."""

    MONITOR = "monitor"
    """The status and the metrics, and none of the application's data."""
    READER = "reader"
    """Also queries and watches."""
    WRITER = "writer"
    """Also commands, and the change feed, which has the arguments of all commands."""
    ADMIN = "admin"
    """Also membership, snapshots and the transfer of leadership."""

    def allows(self, needed: ClientRole) -> bool:
        """Whether this role includes the permissions of `needed`."""
        return _RANKS[self] >= _RANKS[needed]


_RANKS: Final = {role: rank for rank, role in enumerate(ClientRole)}


@dataclass(frozen=True, slots=True)
class Subject:
    """The node or client that a certificate identifies."""

    kind: Kind
    name: str
    """The node's id, or the client's user."""
    role: ClientRole | None
    """A client's; None for a node."""
    serial: str
    """The certificate's serial number in hexadecimal, as ``openssl x509 -serial`` prints it."""


def node_uri(node_id: str) -> str:
    """The identity URI of a node. Raises `ConfigError`."""
    return _uri(f"node/{node_id}", node_id)


def client_uri(user: str, role: ClientRole) -> str:
    """The identity URI of a client. Raises `ConfigError`."""
    return _uri(f"client/{user}/{role.value}", user)


def _uri(path: str, name: str) -> str:
    uri = _SCHEME + path
    if not _URI.fullmatch(uri):
        raise ConfigError("name", name, "1 to 64 characters of A-Z a-z 0-9 . _ -, for a user also @")
    return uri


def identity_in(certificate: x509.Certificate) -> Subject | None:
    """The certificate's identity, or None unless it names exactly one, and that is valid."""
    from cryptography import x509  # a tenth of a second, which nodes without TLS do not need

    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        return None
    found = [uri for uri in names.get_values_for_type(x509.UniformResourceIdentifier) if uri.startswith(_SCHEME)]
    found = found or list({uri for host in names.get_values_for_type(x509.DNSName) if (uri := _as_uri(host))})
    match = _URI.fullmatch(found[0]) if len(found) == 1 else None
    if match is None:
        return None
    serial = serial_of(certificate)
    node, user, role = match.group("node", "user", "role")
    if node is not None:
        return Subject("node", node, None, serial)
    return Subject("client", user, ClientRole(role), serial)


def _as_uri(host: str) -> str:
    """The URI that a DNS name stands for; empty if it is an ordinary host name."""
    if host.lower().endswith(_NODE_SUFFIX):
        return f"{_SCHEME}node/{host[: -len(_NODE_SUFFIX)]}"
    if host.lower().endswith(_CLIENT_SUFFIX):
        user, _, role = host[: -len(_CLIENT_SUFFIX)].rpartition(".")
        return f"{_SCHEME}client/{user}/{role.lower()}"
    return ""


def serial_of(certificate: x509.Certificate) -> str:
    """As `Subject.serial`."""
    serial = f"{certificate.serial_number:02X}"
    return "0" * (len(serial) % 2) + serial
