"""Describes the release that the nodes run, from their containers.

The history lacks a release that Compose itself has deployed, and the records of replog 0.18 lack
the secrets.
"""

from __future__ import annotations

import posixpath
import re
from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from replog.deploy import env_file, release_secrets
from replog.deploy.cluster import Cluster
from replog.deploy.containers import digest_of_variables, shared_variables
from replog.deploy.release_files import Files

SECRETS_LABEL: Final = "replog.secrets"
"""On several hosts, the words of this label after its first are the names of the node's secrets."""


class Deployed(NamedTuple):
    """The digests that tell whether a container belongs to a release."""

    image: str
    variables: str


def deployed_on(cluster: Cluster, nodes: Sequence[str]) -> dict[str, Deployed]:
    """Describe each of these nodes that has a container."""
    found = {}
    for node in nodes:
        store = cluster.image_store(node)
        if (container := cluster.container(node)) is not None and (image := store.digest(store.image_of(container))):
            found[node] = Deployed(image, digest_of_variables(container))
    return found


def files_of(cluster: Cluster, nodes: Sequence[str]) -> Files:
    """Return files that give new containers the variables that most of these nodes have.

    A container does not reveal its compose files, so those are the clone's.
    """
    own, store = cluster.files_of_clone({}), cluster.image_store(nodes[0])
    containers = [*filter(None, map(cluster.container, nodes))]
    counts = Counter(each for container in containers for each in shared_variables(container).items())
    variables = dict(each for each, count in reversed(counts.most_common()) if 2 * count >= len(containers))
    written = env_file.parse("\n".join(own.settings.values()))
    of_image, of_compose = store.variables(store.image_of(containers[0])), _names_in_compose_files(cluster, own)
    from_files = {name for name, value in variables.items() if name not in of_compose and of_image.get(name) != value}
    if labels := [words for each in containers if (words := each["Config"]["Labels"].get(SECRETS_LABEL, "").split())]:
        names = {name for words in labels for name in words[1:]}
    else:  # a variable that no file has any more counts as a secret, so that it is not lost unnoticed
        names = {name for name in from_files if name not in written and not name.startswith("REPLOG_")}
        names.update(cluster.names_of_own_secrets())
    secrets = {name: release_secrets.quoted(variables[name]) for name in sorted(names & variables.keys())}
    settings = {name: variables[name] for name in sorted({*written, *from_files} & variables.keys() - names)}
    texts = own.settings
    if settings != {name: value for name, value in written.items() if name not in secrets}:
        lines = (f"{name}={release_secrets.quoted(value)}\n" for name, value in settings.items())
        texts = dict.fromkeys(cluster.settings_files, "") | {cluster.settings_files[0]: "".join(lines)}
    return Files(settings=texts, secrets=secrets, compose=own.compose)


def _names_in_compose_files(cluster: Cluster, own: Files) -> set[str]:
    """Return the variables that the compose files may set, also through further env files."""
    text = re.sub(r"(?m)(^|\s)#.*", "", "\n".join(own.compose.values()))
    paths = {posixpath.normpath(each) for each in re.findall(r"[\w./-]*\.env\b[\w.-]*(?![\w.:-])", text)}
    further = paths - {*cluster.settings_files, cluster.secrets_file}
    return {*re.findall(r"\w+", text), *env_file.parse("\n".join(map(cluster.host.read_all, further)))}
