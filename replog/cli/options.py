"""Options that several commands share, and the search for the cluster that they name."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Annotated, Final, Literal, NamedTuple

import typer

from replog.cli import values
from replog.cli.clusters import (
    ProjectCluster,
    access_to,
    ambiguity,
    deployed_by_init,
    homes_with,
    started_by_up,
    suitable,
)
from replog.cli.exit_codes import NegativeAnswer
from replog.cli.output import AsJson, print_warning
from replog.config import CertificateFiles, is_loopback
from replog.deploy.hosts import inventory
from replog.deploy.hosts.environment import DEFAULT, Environment
from replog.errors import ConfigError
from replog.security.description import expiry_of, remaining
from replog.security.discovery import (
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
ClusterDirectory = Annotated[
    str,
    typer.Option(
        "--dir",
        envvar="REPLOG_DIR",
        parser=values.path,
        help="Directory of a cluster of `replog up` or `replog init`. If the default has none, the project's "
        "deployment is used.",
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
EnvironmentName = Annotated[
    str | None,
    typer.Option(
        "--env", metavar="NAME", parser=values.word, help="Use the hosts of this environment, from `replog init --env`."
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
    directory: ClusterDirectory = DIRECTORY_DEFAULT
    certificates: ClientCertificates = None
    environment: EnvironmentName = field(default=None, kw_only=True)
    typed: frozenset[str] = field(default=frozenset(), kw_only=True)
    """The fields that were given on the command line, rather than by a variable or a default."""

    def clusters(self, app: str = "") -> list[ProjectCluster]:
        """Return the clusters that the options can mean, preferring those that host `app`.

        A cluster of `replog up` hides the deployments even while it is stopped, so that a command
        that is meant for it never reaches production.
        """
        is_typed = "directory" in self.typed
        if self.environment is not None:
            homes = homes_with(self.environment, self.directory if is_typed else ".")[1]
            homes = [self.directory] if is_typed and self.directory in homes else homes
            return suitable([ProjectCluster(each, is_deployed=True) for each in homes], app)
        if self.endpoints is not None and not is_typed:
            return []
        is_default = not is_typed and "REPLOG_DIR" not in os.environ and self.directory == DIRECTORY_DEFAULT
        found = started_by_up(self.directory) or deployed_by_init("." if is_default else self.directory)
        found = suitable(found, app)
        return found[:1] if not is_default and found and found[0].directory == self.directory else found

    def find(self, app: str = "") -> Where:
        """Like `find_cluster`, but a typed --dir overrides variables that name another cluster.

        `app` is what the command needs the cluster to host, which selects one of several.
        """
        endpoints, certificates, found = self.endpoints, self.certificates, self.clusters(app)
        if self.environment is not None:
            if len(found) > 1:
                raise ambiguity(found)
            # The variables may name another cluster, such as production.
            return _where_deployed(
                found[0].directory,
                Environment(self.environment),
                endpoints if "endpoints" in self.typed else None,
                certificates if "certificates" in self.typed else None,
            )
        if "endpoints" in self.typed:
            return find_cluster(endpoints, found[0].directory if len(found) == 1 else self.directory, certificates)
        if len(found) > 1:
            raise ambiguity(found)
        if not found:
            # A directory from `replog cert ca` names no nodes. It only supplies a certificate.
            is_certified = any(Path(self.directory, "certificates", each).is_dir() for each in ("authority", "client"))
            is_useless = "directory" in self.typed and not is_certified
            if is_useless and endpoints is not None:
                allowed = f"a directory that holds a cluster; or omit it to use REPLOG_ENDPOINTS={endpoints}"
                raise ConfigError("--dir", self.directory, allowed)
            if endpoints is not None and "REPLOG_DIR" in os.environ and "directory" not in self.typed:
                _check_variables_agree(self.directory, endpoints)
            return find_cluster(endpoints, self.directory, certificates)
        if "directory" in self.typed:
            addresses, certified = _nodes_of(found[0])
            if endpoints is not None and not parsing.endpoints("--endpoints", endpoints).keys() <= set(addresses):
                endpoints = None
            if certificates and "certificates" not in self.typed and _is_foreign_to(certified, certificates):
                certificates = None
        return find_cluster(endpoints, found[0].directory, certificates)


@dataclass(frozen=True)
class Request(ClusterOptions):
    """The option group of a command that sends a request and prints the response."""

    timeout: Timeout = 10.0
    as_json: AsJson = False


def find_cluster(endpoints: str | None, directory: str, certificates: str | None) -> Where:
    """Resolve `endpoints`, or else the cluster in `directory`, to connection settings.

    If `certificates` is None, those in `directory` are used if they belong to these nodes. Raises
    `ConfigError`, or `NegativeAnswer` if the local cluster is not running.
    """
    if not started_by_up(directory) and directory in (each.directory for each in deployed_by_init(directory)):
        return _where_deployed(directory, DEFAULT, endpoints, certificates)
    named = chosen(certificates, ()) if certificates is not None else None
    if endpoints is not None:
        needs_tls = parsing.endpoints("--endpoints", endpoints)
        found = named if certificates is not None else of_local_cluster(directory, needs_tls)
        if found is None and any(needs_tls.values()):
            raise ConfigError("--endpoints", endpoints, "https:// only with a certificate: name it with --certificates")
        return Where(list(needs_tls), tls=_warned(found, directory))
    if not Path(directory).is_dir():
        allowed = "the directory of a cluster that `replog up` started or `replog init` wrote"
        raise ConfigError("--dir", directory, f"{allowed}; or name nodes with --endpoints")
    local = LocalCluster.open(directory)
    if is_stopped(local.directory, local.nodes.values()):
        nodes = f" --nodes {len(local.nodes)}" if len(local.nodes) != NODES_DEFAULT else ""
        where = dir_option(directory)
        raise NegativeAnswer(f"the cluster in {directory} is not running; start it with `replog up{nodes}{where}`")
    found = named if certificates is not None else local.certificate_files
    return Where(local.addresses, local.cluster_id, _warned(found, directory))


def _check_variables_agree(directory: str, endpoints: str) -> None:
    """Raise `ConfigError` if `REPLOG_DIR` and `REPLOG_ENDPOINTS` name different clusters."""
    local = {address for each in started_by_up(directory) for address in _nodes_of(each)[0]}
    ports = {address.rpartition(":")[2] for address in local}  # the host may be written as localhost
    named = parsing.endpoints("--endpoints", endpoints)
    if local and not all(is_loopback(each) and each.rpartition(":")[2] in ports for each in named):
        allowed = f"nodes of the cluster in REPLOG_DIR={directory}; unset one of them, or pass --dir or --endpoints"
        raise ConfigError("REPLOG_ENDPOINTS", endpoints, allowed)


def _where_deployed(home: str, environment: Environment, endpoints: str | None, certificates: str | None) -> Where:
    access = access_to(home, environment)
    if certificates is None and not Path(CertificateFiles.in_directory(access.certificates).certificate).exists():
        problem = f"{access.certificates} has no client certificate yet"
        if Path(home, environment.inventory_file).exists():
            raise NegativeAnswer(f"{problem}. {inventory.way_to_certificates(Path(home, environment.link))}")
        raise NegativeAnswer(f"{problem}; start the cluster with `replog compose up`")
    named = chosen(access.certificates if certificates is None else certificates, ())
    addresses = access.endpoints if endpoints is None else list(parsing.endpoints("--endpoints", endpoints))
    return Where(addresses, tls=_warned(named, home))


def _nodes_of(cluster: ProjectCluster) -> tuple[list[str], list[str]]:
    """Return a cluster's addresses, and directories with certificates of its CA."""
    if cluster.is_deployed:
        access = access_to(cluster.directory)
        return access.endpoints, [access.certificates]
    local = LocalCluster.open(cluster.directory)
    return local.addresses, [node.certificates for node in local.nodes.values()]


def _is_foreign_to(certified: list[str], certificates: str) -> bool:
    """Whether the directory `certificates` shares no CA with `certified`. Raises `ConfigError`.

    A certificate of the same CA must stay in use: it may have fewer rights than the admin's.
    """
    named = chosen(certificates, ())
    ours = (each for directory in certified for each in _authorities(Path(directory, "ca.crt")))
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
