"""Keeps a clone's `secrets.env` in step with the nodes, since git does not.

A deployment from an outdated clone would otherwise remove credentials, or bring back rotated ones.
Each container has a label with a digest of its secrets, and a clone records the digests that it
knows. An unknown one therefore comes from another clone.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping
from typing import Any, Final

from replog.deploy import env_file
from replog.deploy.host import Failure, Host
from replog.deploy.hosts.environment import DEFAULT, Environment
from replog.security.pem import write_file

LABEL: Final = "replog.secrets"


def label(host: Host, environment: Environment = DEFAULT) -> str:
    """Return the digest of this clone's secrets, followed by their names."""
    values = env_file.recorded(host, environment.secrets_file)
    return " ".join([_digest(values), *sorted(values)])


def _digest(values: Mapping[str, str]) -> str:
    return hashlib.sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()[:32]


def reconcile(
    host: Host,
    container: Mapping[str, Any] | None,
    environment: Environment = DEFAULT,
    *,
    newest: Mapping[str, Any] | None = None,
) -> str:
    """Take over what another clone has deployed to `container`, and return a notice about that.

    Nothing is taken over if the `newest` container has this clone's secrets. If this clone's file
    was edited too, raises `Failure`, but only the first time.
    """
    path = environment.secrets_file
    record, of_nodes, former = (path.removesuffix(".env") + end for end in (".known", "-of-nodes.env", "-former.env"))
    own, known = env_file.recorded(host, path), (host.read(record) or "").split()
    if container is None or not (words := container["Config"]["Labels"].get(LABEL, "").split()):
        _remember(record, _digest(own))
        return ""
    deployed, *names = words
    variables = dict(each.partition("=")[::2] for each in container["Config"]["Env"])
    theirs = {name: variables[name] for name in names if name in variables}
    differing = ", ".join(sorted(name for name in {*own, *theirs} if own.get(name) != theirs.get(name)))
    is_new_clone = bool(own) and not known  # as in a pipeline, which writes the file for each run
    is_deploying = newest is not None and newest["Config"]["Labels"].get(LABEL) == label(host, environment)
    if deployed in (*known, _digest(own)) or not differing or is_new_clone or is_deploying:
        _remember(record, deployed, _digest(own))
        if deployed == _digest(own) or not (losses := _losses(theirs, own)):
            return ""
        _write(of_nodes, theirs)
        return f"warning: a deployment of {path} {losses} on the nodes. Their present values are in {of_nodes}"
    if known and _digest(own) not in known:
        _write(of_nodes, theirs)
        _remember(record, deployed, _digest(own))
        raise Failure(
            f"another clone has changed the nodes' secrets, and you have edited {path} too. They differ in"
            f" {differing}. Take what you need from {of_nodes}, and repeat the command."
        )
    if own:
        _write(former, own)
    _write(path, theirs)
    _remember(record, deployed, _digest(env_file.recorded(host, path)))
    notice = f"{path} now has the nodes' secrets, which differed in {differing}"
    return f"{notice}; yours are in {former}" if own else notice


def _losses(present: Mapping[str, str], new: Mapping[str, str]) -> str:
    """Say which of the `present` values `new` would not keep; empty if it keeps all."""
    changed = sorted(name for name in present if name in new and new[name] != present[name])
    parts = {"changes": changed, "removes": sorted(present.keys() - new.keys())}
    return " and ".join(f"{verb} {', '.join(names)}" for verb, names in parts.items() if names)


def _remember(record: str, *digests: str) -> None:
    write_file(record, " ".join(digests).encode(), 0o600)


def _write(path: str, values: Mapping[str, str]) -> None:
    lines = (f"{name}={_quoted(value)}\n" for name, value in values.items())
    write_file(path, "".join(lines).encode(errors="surrogateescape"), 0o600)


def _quoted(value: str) -> str:
    return value if re.fullmatch(r"[\w./:+=,@-]*", value) else "'{}'".format(value.replace("'", "\\'"))
