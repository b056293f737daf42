"""Runs `replog backup` in a node's container, with private keys that stay on the host."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Final

from replog.deploy import git
from replog.deploy.cluster import Cluster
from replog.deploy.host import Failure, Host, Result, Streams
from replog.deploy.layout import is_below_project

_OTHER_TARGETS: Final = ("--data-dir", "--node-id", "--cluster-id", "--initial-members")
_GENERATE: Final = (
    "from pyrage import x25519; key = x25519.Identity.generate(); print(f'# public key: {key.to_public()}\\n{key}')"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupOptions:
    arguments: tuple[str, ...]
    """What `replog backup` gets in the container."""
    identities: str
    """The private keys from the `--identity` files that are on the host."""
    checks: bool

    def run(self, cluster: Cluster, command: str, *more: str, streams: Streams = Streams.SHOWN) -> Result:
        """The keys go through a pipe, so the container's user needs no access to their files."""
        keys = ("--identity", "/dev/stdin") if self.identities else ()
        words = ("backup", command, *self.arguments, *more, *keys)
        return cluster.offline(cluster.reachable_nodes()[0], *words, piped=self.identities, streams=streams)

    @contextmanager
    def readable_in(self, cluster: Cluster) -> Iterator[BackupOptions]:
        """Yield the options with which the container of `run` finds the backup."""
        with cluster.backup_source(self.arguments) as arguments:
            yield replace(self, arguments=tuple(arguments))


def parse_options(host: Host, given: Sequence[str]) -> BackupOptions:
    arguments, identities, words = [], "", iter(given)
    for word in words:
        if word.startswith(_OTHER_TARGETS):
            option = word.partition("=")[0]
            raise Failure(f"{option} is not allowed: the target is always this cluster; nothing was changed")
        if word == "--identity" or word.startswith("--identity="):
            if not (path := word.partition("=")[2] if "=" in word else next(words, "")):
                raise Failure("--identity needs a file; nothing was changed")
            if (key := host.read(path)) is None:
                arguments.append(f"--identity={path}")  # a path in the container
            else:
                identities += f"{key}\n"
        elif word != "--no-check":
            arguments.append(word)
    return BackupOptions(arguments=tuple(arguments), identities=identities, checks="--no-check" not in given)


def backup(cluster: Cluster, command: str, arguments: Sequence[str]) -> None:
    """Only `create` needs a running node."""
    if command != "create":
        with parse_options(cluster.host, arguments).readable_in(cluster) as options:
            options.run(cluster, command).checked()
    elif (contact := cluster.find_contact()) is None:
        raise Failure("no running node knows a leader")
    else:
        cluster.create_backup(contact, arguments)


def keygen(cluster: Cluster, path: str) -> None:
    """Write a private key in the format of age-keygen, and print its public key."""
    host = cluster.host
    if host.real_path(path) is not None:
        raise Failure(f"{path} exists, and backups may need the key in it; nothing was changed")
    parent, name = posixpath.split(path)
    if (directory := host.real_path(parent or ".")) is None:
        raise Failure(f"the directory {parent} does not exist")
    output = cluster.python_output(_GENERATE)
    # If the image does not exist yet, Compose prints its build first.
    _, heading, key = output.rpartition("# public key: ")
    if not heading:
        raise Failure("the container has printed no key; nothing was changed")
    git.ignore(host, directory, name)
    _keep_out_of_the_image(cluster, f"{directory}/{name}")
    host.create_private(path, heading + key)
    host.say(key.partition("\n")[0])
    if host.run("git", "-C", directory, "check-ignore", "--quiet", "--", name, streams=Streams.SILENT).has_succeeded:
        cluster.warn(f"warning: `git clean -x` would delete {path}, so keep a copy outside of the repository")


def _keep_out_of_the_image(cluster: Cluster, path: str) -> None:
    context = cluster.host.real_path(".") or ""
    if is_below_project(cluster.host):
        context = posixpath.dirname(context)
    relative = path.removeprefix(f"{context}/")
    if cluster.is_generated:
        is_sent = relative != path and not path.endswith("/backup.key")
    else:
        is_sent = relative.startswith(("app/", "cluster/", "replog/"))
    if is_sent:
        cluster.host.append(f"{context}/.dockerignore", f"\n{git.as_pattern(relative)}\n")
