"""The releases of a Compose cluster: what was deployed, by whom and when.

Each node has a copy beside its certificates, so that every clone sees it, and no lost host takes it
along. A deployment needs a majority of the nodes, so any two deployments share a copy. A record has
secrets, so it travels only through pipes, and only the owner of its file can read it.
"""

from __future__ import annotations

import getpass
import json
import os
import re
import socket
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields, replace
from datetime import UTC, datetime
from functools import cached_property
from typing import Final

from replog.deploy import git, release_secrets, running
from replog.deploy.cluster import Cluster
from replog.deploy.containers import DISCARD, Container, data_mount, digest_of_variables, variables_of
from replog.deploy.release_files import Files
from replog.deploy.release_secrets import Secrets
from replog.deploy.running import Deployed

IMAGES_KEPT: Final = 3
_RELEASES_KEPT: Final = 100
_COPY: Final = re.compile(r"(?m)^(node\d)/releases/\d+\.json:(.*)$")
_DISCARDING: Final = re.compile(rf"(?m)^[ \t]*(?:export +)?{DISCARD}[ \t]*=[ \t]*\S.*\n?")
"""A record of replog 0.18 can have this line, which confirmed only that one deployment."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    number: int = 0
    image: str = ""
    """The image's digest. It is empty until the checks have passed, so no node has this release."""
    image_name: str = ""
    settings: Mapping[str, str] = field(default_factory=dict)
    """This and the next two are its `Files`. They are deleted with the image."""
    compose_files: Mapping[str, str] = field(default_factory=dict)
    secrets: Mapping[str, str] | None = field(default=None, repr=False)
    """None if they are not recorded."""
    retired_secrets: Sequence[str] = field(default_factory=list, repr=False)
    applications: Sequence[str] = field(default_factory=list)
    """The services other than the nodes that use its image."""
    commit: str = ""
    is_dirty: bool = False
    operator: str = ""
    time: str = ""
    returns_to: int = 0
    """In a rollback, the number of the release whose image and files it has."""
    event: str = ""
    """The restore or the recovery that has started the nodes with it."""
    is_finished: bool = False
    """All containers that took part have become ready. The next three fields then describe them."""
    variables: str = ""
    """A digest of the nodes' variables."""
    data_mounts: Mapping[str, str] = field(default_factory=dict)
    definitions: str = ""
    """The value of `Cluster.definitions`."""

    def is_among(self, deployed: Mapping[str, Deployed]) -> bool:
        """Whether any node still runs this finished release. Another tool may have replaced it."""
        return (self.image, self.variables) in deployed.values()

    def is_like(self, other: Release) -> bool:
        """Whether both give the same containers."""
        contents = [(each.image, each.settings, each.compose_files, each.secrets) for each in (self, other)]
        return contents[0] == contents[1]

    def with_files(self, files: Files) -> Release:
        return replace(self, settings=files.settings, compose_files=files.compose, secrets=files.secrets)

    @property
    def origin(self) -> int:
        """The number under which its code was first deployed."""
        return self.returns_to or self.number

    @property
    def title(self) -> str:
        commit = git.Commit(self.commit, self.is_dirty).label
        return f"release {self.number}" + (f" (commit {commit})" if commit else "")

    @property
    def outcome(self) -> str:
        return "finished" if self.is_finished else "unfinished" if self.image else "no node changed"


def this_operator() -> str:
    try:
        user = os.environ.get("USER") or getpass.getuser()
    except (ImportError, KeyError, OSError):  # the user has no name, as in some containers
        user = "a user"
    return f"{user} on {socket.gethostname()}"


def of_this_clone(cluster: Cluster) -> Release:
    """Return a release with the clone's commit."""
    commit = git.head(cluster.host)
    return Release(commit=commit.id, is_dirty=commit.is_dirty)


class History:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._copies: dict[str, dict[int, Release]] = {}
        """What each node has."""
        for node, text in _COPY.findall(cluster.with_keys("grep -sH '' node*/releases/*.json || true")):
            with suppress(ValueError, TypeError, AttributeError):  # the other nodes have a copy
                known = {each.name for each in fields(Release)}
                release = Release(**{key: value for key, value in json.loads(text).items() if key in known})
                self._copies.setdefault(node, {})[release.number] = release
        copies = (release for held in self._copies.values() for release in held.values())
        # An interrupted command leaves different copies of a release. The furthest one counts.
        ordered = sorted(
            copies, key=lambda each: (each.is_finished, bool(each.image), each.time, each.secrets is not None)
        )
        self._releases = {each.number: each for each in ordered}

    @property
    def releases(self) -> list[Release]:
        """All of them, beginning with the oldest."""
        return [self._releases[number] for number in sorted(self._releases)][-_RELEASES_KEPT:]

    @property
    def deployments(self) -> list[Release]:
        """The releases, without the restores and recoveries that have kept the one before them."""
        releases = self.releases
        return [
            each
            for before, each in zip([Release(), *releases], releases, strict=False)
            if not (each.event and before.is_finished and each.is_like(before))
        ]

    @property
    def current(self) -> Release | None:
        """The last release that has passed its checks, which the nodes have or are getting."""
        return next((each for each in reversed(self.releases) if each.image), None)

    def nodes_up_to_date(self) -> list[str]:
        """Return the nodes in use that took part in the last finished release."""
        last = next((each for each in reversed(self.releases) if each.is_finished), None)
        copies = {node: self._copies.get(node, {}) for node in self._cluster.current_nodes()}
        return [node for node, held in copies.items() if last is None or held.get(last.number, Release()).is_finished]

    def release_of(self, node: str, container: Container, *, other_than: int = 0) -> int:
        """Return the number of the release to which a container belongs; 0 if none is known."""
        store = self._cluster.image_store(node)
        image, variables = store.digest(store.image_of(container)), digest_of_variables(container)
        found = [each for each in self.deployments if image and each.image == image and each.number != other_than]
        return max(found, key=lambda each: (each.variables == variables, each.number), default=Release()).number

    def _origin_of(self, digest: str) -> Release:
        return next((each for each in reversed(self.releases) if each.image == digest), Release())

    def for_next_image(self, release: Release, *, is_built: bool) -> Release:
        """Keep the image that new containers get, and return `release` with it.

        The clone's commit describes only an image that this command has built.
        """
        digest, name = self._cluster.keep_image(), self._cluster.image_name()
        origin = release if is_built else self._origin_of(digest)
        return replace(release, image=digest, image_name=name, commit=origin.commit, is_dirty=origin.is_dirty)

    # -- The files --------------------------------------------------------------------------------

    @cached_property
    def _deployed(self) -> dict[str, Deployed]:
        return running.deployed_on(self._cluster, self._cluster.current_nodes())

    def _nodes_like_most(self) -> list[str]:
        """Return the largest group of nodes that have the same image and variables."""
        counts = Counter(self._deployed.values())
        return [node for node, each in self._deployed.items() if each == counts.most_common(1)[0][0]]

    @cached_property
    def secrets(self) -> Secrets:
        """The secrets from which the next release starts. A failed upgrade has no part in them."""
        last = next((each for each in reversed(self.releases) if each.is_finished or each.returns_to), Release())
        is_replaced = last.is_finished and last == self.current and self._deployed and not last.is_among(self._deployed)
        if last.secrets is not None and not is_replaced:
            return Secrets(last.secrets, last.retired_secrets)
        nodes = self._nodes_like_most()
        return Secrets(running.files_of(self._cluster, nodes).secrets if nodes else {}, last.retired_secrets)

    def files_of(self, release: Release) -> Files:
        """Return the files of a release. What its record lacks stays as it is."""
        own = self._cluster.files_of_clone(self.secrets.values if release.secrets is None else release.secrets)
        recorded = {name: text for name, text in release.settings.items() if name in self._cluster.settings_files}
        settings = {name: _DISCARDING.sub("", text) for name, text in {**own.settings, **recorded}.items()}
        return replace(own, settings=settings, compose=release.compose_files or own.compose)

    def files_of_clone(self) -> Files:
        """Return the clone's files for a command other than `upgrade`, which takes no options."""
        cluster = self._cluster
        own = release_secrets.read(cluster.host, cluster.secrets_file)
        for name in release_secrets.outdated(self.secrets, own):
            cluster.warn(f"{name} in {cluster.secrets_file} is not used, since a release has replaced or removed it")
            del own[name]
        return cluster.files_of_clone(release_secrets.merged(self.secrets, own).values)

    def with_next_files(self, release: Release, files: Files) -> Release:
        """Return `release` with `files`, which are in use, and the secrets that they retire."""
        removed = self.secrets.values.keys() - files.secrets.keys()
        retired = release_secrets.merged(self.secrets, files.secrets, removed).retired
        return replace(release.with_files(files), retired_secrets=retired, applications=self._cluster.applications())

    # -- Recording --------------------------------------------------------------------------------

    def add(self, release: Release) -> Release:
        """Record a deployment by this user. It replaces an attempt that has changed no node."""
        last = self.releases[-1] if self._releases else None
        number = 1 if last is None else last.number + 1 if last.image else last.number
        now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
        return self._record(replace(release, number=number, operator=this_operator(), time=now, is_finished=False))

    def finish(self, release: Release) -> None:
        """Record that all nodes in use have `release`, and delete what old releases have needed."""
        self._record(self._as_it_runs(release, self._cluster.current_nodes()))
        finished = dict.fromkeys(each.image for each in reversed(self.releases) if each.is_finished)
        kept = [*finished][:IMAGES_KEPT]
        for each in (each for each in self.releases if each.image not in kept):
            self._releases[each.number] = replace(each, settings={}, compose_files={}, secrets=None, retired_secrets=[])
        self.copy_to(self._cluster.current_nodes())
        for store in self._cluster.image_stores():
            store.keep_only(kept)

    def _as_it_runs(self, release: Release, nodes: Sequence[str]) -> Release:
        containers = {node: found for node in nodes if (found := self._cluster.container(node)) is not None}
        first = next(iter(containers.values()))
        return replace(
            release,
            is_finished=True,
            secrets=release_secrets.resolved(release.secrets or {}, variables_of(first)),
            variables=digest_of_variables(first),
            data_mounts={node: data_mount(each) for node, each in containers.items()},
            definitions=self._cluster.definitions(),
        )

    def note_what_runs(self) -> None:
        """Record what something else, such as Compose itself, has deployed."""
        cluster, current = self._cluster, self.current
        if (current is not None and not current.is_finished) or not (nodes := self._nodes_like_most()):
            return
        if current is None or not current.is_among(self._deployed):
            self._record(self._as_it_runs(self._unrecorded(nodes, current or Release()), nodes))
        elif current.secrets is None or cluster.has_other_definitions(current.definitions):
            nodes = [node for node, each in self._deployed.items() if each == (current.image, current.variables)]
            found = running.files_of(cluster, nodes)
            secrets = found.secrets if current.secrets is None else current.secrets
            files = replace(found, settings=current.settings or found.settings, secrets=secrets)
            completed = replace(current.with_files(files), applications=cluster.applications())
            # A copy on another node would claim that it has taken part.
            self._record(self._as_it_runs(completed, nodes), self.nodes_up_to_date())

    def _unrecorded(self, nodes: Sequence[str], before: Release) -> Release:
        cluster, digest = self._cluster, self._deployed[nodes[0]].image
        for node in nodes:
            container, store = cluster.container(node) or {}, cluster.image_store(node)
            store.keep(store.image_of(container))
        origin, files = self._origin_of(digest), running.files_of(cluster, nodes)
        return Release(
            number=max(self._releases, default=0) + 1,
            image=digest,
            image_name=container["Config"]["Image"],
            retired_secrets=before.retired_secrets,
            applications=cluster.applications(),
            commit=origin.commit,
            is_dirty=origin.is_dirty,
            time=f"{container['Created'][:19]}Z",
        ).with_files(files)

    def _record(self, release: Release, nodes: Sequence[str] | None = None) -> Release:
        self._releases[release.number] = release
        self._write(self._cluster.current_nodes() if nodes is None else nodes, [release])
        return release

    def copy_to(self, nodes: Sequence[str]) -> None:
        """Give these nodes the whole history. They must have the last finished release."""
        held = [self._copies.get(node, {}) for node in nodes]
        self._write(nodes, [each for each in self.releases if any(one.get(each.number) != each for one in held)])

    def _write(self, nodes: Sequence[str], releases: Sequence[Release]) -> None:
        """Each file appears whole, and the newest one last."""
        if not (nodes and releases):
            return
        # With several hosts, each runs this, and has only the directory of its own node.
        self._cluster.with_keys(
            f"umask 077; while read -r name text; do for node in {' '.join(nodes)}; do [ ! -d $node ] ||"
            " (mkdir -p $node/releases; cd $node/releases; printf '%s\\n' \"$text\" >.new; sync .new; mv .new $name;"
            f" ls | head -n -{_RELEASES_KEPT} | xargs rm -f; sync .); done; done",
            piped="".join(f"{each.number:06}.json {json.dumps(asdict(each))}\n" for each in releases),
        )
        for node in nodes:
            self._copies.setdefault(node, {}).update({each.number: each for each in releases})
