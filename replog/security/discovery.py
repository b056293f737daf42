"""Discovery of a client's certificate when none is given explicitly.

The order is:

- The directory in ``REPLOG_CERTIFICATES``. An empty value means plaintext.
- The client certificate in ``REPLOG_DIR`` (default: ``data``). One from `replog up` is used only
  for that cluster's nodes; one from `replog cert ca` for any non-loopback address.
- None: the client uses plaintext.

Nodes read ``REPLOG_CERTIFICATES`` too, so commands run in a node's container authenticate with that
node's certificate.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from replog.config import CertificateFiles, is_loopback
from replog.errors import ConfigError
from replog.filesystem import OS_FILE_SYSTEM, anchored, expand_home
from replog.text.escaping import quote
from replog.validation import parsing

VARIABLE: Final = "REPLOG_CERTIFICATES"
DIRECTORY_DEFAULT: Final = "data"
"""Default directory of `replog up`."""
CLUSTER_FILE: Final = "cluster.json"
"""The list of a local cluster's nodes."""
SERVICES_DIRECTORY: Final = "services"
"""The subdirectory in which each of several services of `replog up` has a cluster."""

Tls = CertificateFiles | str | os.PathLike[str] | None
"""A client's TLS setting: files, their directory, "" for plaintext, or None for discovery."""


def chosen(tls: Tls, addresses: Iterable[str]) -> CertificateFiles | None:
    """The certificate files for connecting to `addresses`, or None for plaintext.

    A client reads them when it connects, and again when they change. The paths of files that exist
    are therefore made absolute. Raises `ConfigError` if a named directory has no certificate.
    """
    files = _named_or_discovered(tls, addresses)
    if files is None:
        return None
    certificate, key, authority = map(_absolute, (files.certificate, files.key, files.authority))
    return CertificateFiles(certificate=certificate, key=key, authority=authority)


def _absolute(path: str) -> str:
    expanded = expand_home(path)
    return anchored(OS_FILE_SYSTEM, expanded) if os.path.exists(expanded) else expanded


def _named_or_discovered(tls: Tls, addresses: Iterable[str]) -> CertificateFiles | None:
    if isinstance(tls, CertificateFiles):
        return tls
    if isinstance(tls, os.PathLike):
        tls = os.fsdecode(tls)
    named = _path_in(VARIABLE) if tls is None else str(tls)
    if named is None:
        return of_local_cluster(_directory(), addresses)
    return in_directory(expand_home(named)) if named else None


def in_directory(directory: str) -> CertificateFiles:
    """The files in `directory`. Raises `ConfigError` if they are missing or inaccessible."""
    files = CertificateFiles.in_directory(directory)
    try:
        os.stat(files.certificate)
    except (FileNotFoundError, NotADirectoryError, ValueError):
        allowed = "a directory with tls.crt, tls.key and ca.crt, as `replog cert client USER` makes it"
    except OSError as error:
        allowed = f"a directory that this user can read ({error.strerror}); check its owner and mode"
    else:
        return files
    raise ConfigError("certificates", directory, allowed)


def local_clusters(directory: str) -> list[str]:
    """Return the directories of the clusters that `replog up --dir DIRECTORY` has created."""
    services = sorted(Path(directory).glob(f"{SERVICES_DIRECTORY}/*/{CLUSTER_FILE}"))
    own = [directory] if os.path.exists(f"{directory}/{CLUSTER_FILE}") else []
    return [*own, *(path.parent.as_posix() for path in services)]


def of_local_cluster(directory: str, addresses: Iterable[str]) -> CertificateFiles | None:
    """The client certificate in `directory` that is meant for one of `addresses`, if any."""
    wanted = list(addresses)
    return next(filter(None, (_if_meant_for(each, wanted) for each in (directory, *local_clusters(directory)))), None)


def _if_meant_for(directory: str, addresses: list[str]) -> CertificateFiles | None:
    files = CertificateFiles.in_directory(f"{directory}/certificates/client")
    if not os.path.exists(files.certificate):
        return None
    ports = _local_ports(directory)
    for address in addresses:
        is_theirs = address.rpartition(":")[2] in ports if is_loopback(address) else not ports
        if is_theirs:
            return files
    return None


def nearby() -> str:
    """The directory of a client's certificate that was made here; empty: there is none."""
    directory = f"{_directory()}/certificates/client"
    return directory if os.path.exists(CertificateFiles.in_directory(directory).certificate) else ""


def directories_with(file: str, directory: str) -> list[str]:
    """The directories with `file` among those that `cert` or `up` has made in `directory`."""
    patterns = (f"certificates/*/{file}", f"*/certificates/{file}")
    return [str(path.parent) for pattern in patterns for path in sorted(Path(directory).glob(pattern))]


def dir_option(root: str | None) -> str:
    """The ` --dir ROOT` of an advised command; empty if it is unknown or not needed."""
    return "" if root is None or root == DIRECTORY_DEFAULT == _directory() else f" --dir {quote(root)}"


def root_of(directory: str) -> str | None:
    """The `--dir` that a certificate or CA directory is in, judging by its path."""
    path = Path(directory)
    return str(path.parent.parent) if "certificates" in path.parts[-2:] else None


def renewal_advice(files: CertificateFiles, expiring: str, root: str | None = None) -> str:
    """The remedy for `files`. `expiring` is `Expiry.of`; `root` is the command's `--dir`."""
    directory = str(Path(files.certificate).parent)
    for each in (root_of(directory), root or _directory()):
        if each is not None and os.path.exists(f"{each}/certificates/authority"):
            if expiring == "CA":
                return f"rotate its CA (`replog cert rotate{dir_option(each)}`)"
            return f"renew it (`replog cert renew {quote(directory)}{dir_option(each)}`)"
    if expiring == "CA":
        return "rotate its CA where that is kept (`replog cert rotate`)"
    return f"renew it where its CA is (`replog cert renew`), and copy it to {directory}"


def _directory() -> str:
    return _path_in("REPLOG_DIR") or DIRECTORY_DEFAULT


def _path_in(variable: str) -> str | None:
    return parsing.path(variable, os.environ[variable]) if variable in os.environ else None


def _local_ports(directory: str) -> set[str]:
    """Where the nodes listen that `replog up` has started; empty: there are none."""
    try:
        nodes = json.loads(Path(directory, CLUSTER_FILE).read_text(encoding="utf-8"))["nodes"]
        return {node["address"].rpartition(":")[2] for node in nodes}
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        return set()
