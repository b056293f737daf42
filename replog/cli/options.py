"""Options that several commands share, and the search for the cluster that they name."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Annotated, Final, Literal, NamedTuple

import typer

from replog.cli import values
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.output import AsJson, print_warning
from replog.config import CertificateFiles
from replog.errors import ConfigError
from replog.security.description import expiry_of, remaining
from replog.security.discovery import (
    CLUSTER_FILE,
    DIRECTORY_DEFAULT,
    chosen,
    dir_option,
    of_local_cluster,
    renewal_advice,
)
from replog.server.cluster_lock import is_stopped
from replog.server.local import LocalCluster
from replog.validation import parsing

Endpoints = Annotated[
    str | None,
    typer.Option(
        "--endpoints",
        "-e",
        envvar="REPLOG_ENDPOINTS",
        help="Comma-separated node addresses (host:port). One reachable node is enough. Default: the cluster in --dir.",
    ),
]
Directory = Annotated[
    str,
    typer.Option(
        "--dir", envvar="REPLOG_DIR", parser=values.path, help="Directory of the local cluster and its certificates."
    ),
]
ClientCertificates = Annotated[
    str | None,
    typer.Option(
        "--certificates",
        envvar="REPLOG_CERTIFICATES",
        parser=values.path,
        help="Client certificate directory, from `replog cert client`; '' for plaintext. Default: that of the "
        "cluster in --dir.",
    ),
]
BackupRecipients = Annotated[
    list[str] | None,
    typer.Option(
        "--backup-recipient",
        metavar="KEY",
        help="Encrypt the continuous backup to this public age key. May be repeated.",
    ),
]
NODES_DEFAULT: Final = 3
"""Default cluster size of `replog up`."""
Timeout = Annotated[
    float,
    typer.Option(
        "--timeout",
        parser=values.duration(0.1),
        metavar="DURATION",
        help="Timeout, including any wait for a leader: 5, 500ms, 2m.",
    ),
]


class Where(NamedTuple):
    """The addresses, ID and TLS settings needed to connect to a cluster."""

    addresses: list[str]
    cluster_id: str = ""
    """Empty accepts any cluster."""
    tls: CertificateFiles | Literal[""] = ""
    """Empty means plaintext."""


@dataclass(frozen=True)
class ClusterOptions:
    """The option group that names a running cluster."""

    endpoints: Endpoints = None
    directory: Directory = DIRECTORY_DEFAULT
    certificates: ClientCertificates = None
    typed: frozenset[str] = field(default=frozenset(), kw_only=True)
    """The fields that were given on the command line, rather than by a variable or a default."""

    def find(self) -> Where:
        """Like `find_cluster`, but a typed --dir overrides variables that name another cluster."""
        endpoints, certificates = self.endpoints, self.certificates
        if "directory" not in self.typed or "endpoints" in self.typed:
            return find_cluster(endpoints, self.directory, certificates)
        local = LocalCluster.open(self.directory) if Path(self.directory, CLUSTER_FILE).exists() else None
        if local is None:
            # A directory from `replog cert ca` names no nodes. It only supplies a certificate.
            if endpoints is not None and not Path(self.directory, "certificates").is_dir():
                print_warning(f"--dir {self.directory} holds no cluster; using REPLOG_ENDPOINTS={endpoints}")
            return find_cluster(endpoints, self.directory, certificates)
        if endpoints is not None and not _are_nodes_of(local, endpoints):
            endpoints = None
        if certificates and "certificates" not in self.typed and _is_foreign_to(local, certificates):
            certificates = None
        return find_cluster(endpoints, self.directory, certificates)


@dataclass(frozen=True)
class Request(ClusterOptions):
    """The option group of a command that sends a request and prints the response."""

    timeout: Timeout = 10.0
    as_json: AsJson = False


def find_cluster(endpoints: str | None, directory: str, certificates: str | None) -> Where:
    """Resolve `endpoints`, or else the local cluster in `directory`, to connection settings.

    If `certificates` is None, those in `directory` are used if they belong to these nodes. Raises
    `ConfigError`, or `NegativeAnswer` if the local cluster is not running.
    """
    named = chosen(certificates, ()) if certificates is not None else None
    if endpoints is not None:
        needs_tls = parsing.endpoints("--endpoints", endpoints)
        found = named if certificates is not None else of_local_cluster(directory, needs_tls)
        if found is None and any(needs_tls.values()):
            raise ConfigError("--endpoints", endpoints, "https:// only with a certificate: name it with --certificates")
        return Where(list(needs_tls), tls=_warned(found, directory))
    if not Path(directory).is_dir():
        raise ConfigError(
            "--dir", directory, "the directory of a cluster that `replog up` started; or name nodes with --endpoints"
        )
    local = LocalCluster.open(directory)
    if is_stopped(local.directory, local.nodes.values()):
        nodes = f" --nodes {len(local.nodes)}" if len(local.nodes) != NODES_DEFAULT else ""
        where = dir_option(directory)
        raise NegativeAnswer(f"the cluster in {directory} is not running; start it with `replog up{nodes}{where}`")
    found = named if certificates is not None else local.certificate_files
    return Where(local.addresses, local.cluster_id, _warned(found, directory))


def _are_nodes_of(local: LocalCluster, endpoints: str) -> bool:
    return parsing.endpoints("--endpoints", endpoints).keys() <= set(local.addresses)


def _is_foreign_to(local: LocalCluster, certificates: str) -> bool:
    """Whether the directory `certificates` shares no CA with `local`. Raises `ConfigError`.

    A certificate of the same CA must stay in use: it may have fewer rights than the admin's.
    """
    named = chosen(certificates, ())
    ours = (each for node in local.nodes.values() for each in _authorities(Path(node.certificates, "ca.crt")))
    return named is not None and _authorities(Path(named.authority)).isdisjoint(ours)


def _authorities(path: Path) -> set[bytes]:
    """The certificates in a PEM file, which has several during a rotation; none if missing."""
    text = b"".join(path.read_bytes().split()) if path.exists() else b""
    return set(re.findall(rb"BEGINCERTIFICATE-----([^-]+)", text))


def _warned(found: CertificateFiles | None, directory: str) -> CertificateFiles | Literal[""]:
    """Return `found`, with a warning on stderr if it expires soon. Raises `ConfigError`."""
    if found is None:
        return ""
    if (expiry := expiry_of(found)).is_near:
        left = expiry.at - datetime.now(UTC)
        ends = "expires" if left > timedelta() else "expired"
        print_warning(f"{found.certificate} {ends} {remaining(left)}: {renewal_advice(found, expiry.of, directory)}")
    return found
