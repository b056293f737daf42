"""Which certificate a client uses that was not told one.

1. That in the directory ``REPLOG_CERTIFICATES``; none if it is empty.
2. That in ``REPLOG_DIR`` (default: ``data``). Where `replog up` has made it, it is for the nodes
   of that cluster; where `replog cert ca` has, for all that run on other machines.
3. None. It speaks plain text then.

A node reads ``REPLOG_CERTIFICATES``, too. So commands on its machine, or in its container, ask with
the node's own certificate.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from pathlib import Path, PurePath
from typing import Final

from replog.config import CertificateFiles, is_loopback
from replog.errors import ConfigError
from replog.validation import parsing

VARIABLE: Final = "REPLOG_CERTIFICATES"
DIRECTORY_DEFAULT: Final = "data"
"""Of the cluster that `replog up` starts."""
CLUSTER_FILE: Final = "cluster.json"
"""In that directory: who the nodes are."""

Tls = CertificateFiles | str | PurePath | None
"""What a client may be told: files, or their directory; empty: plain text; None: see above."""


def chosen(tls: Tls, addresses: Iterable[str]) -> CertificateFiles | None:
    """The files for a client of the nodes at `addresses`; None: plain text.

    Raises `ConfigError` when a directory was named that has none.
    """
    if isinstance(tls, CertificateFiles):
        return tls
    named = _path_in(VARIABLE) if tls is None else str(tls)
    if named is None:
        return of_local_cluster(_directory(), addresses)
    return in_directory(named) if named else None


def in_directory(directory: str) -> CertificateFiles:
    """Those in `directory`. Raises `ConfigError` when there are none."""
    files = CertificateFiles.in_directory(directory)
    if os.path.exists(files.certificate):
        return files
    raise ConfigError(
        "certificates", directory, "a directory with tls.crt, tls.key and ca.crt, as `replog cert client` makes it"
    )


def of_local_cluster(directory: str, addresses: Iterable[str]) -> CertificateFiles | None:
    """Those that `up` or `cert ca` has made in `directory`, if they are for one of `addresses`."""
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
