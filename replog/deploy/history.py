"""The releases of a Compose cluster: what was deployed, by whom and when.

Each node has a copy beside its certificates, so that every clone sees it, and no lost host takes it
along. A deployment needs a majority of the nodes, so any two deployments share a copy.
"""

from __future__ import annotations

import getpass
import hashlib
import json
import os
import re
import shlex
import socket
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields, replace
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from replog.deploy.cluster import Cluster
from replog.deploy.host import Host, Streams

IMAGES_KEPT: Final = 3
_RELEASES_KEPT: Final = 100
_SCRIPT_CHARACTERS: Final = 20_000
"""A script is one argument of a command, whose length every system limits."""
_OF_ONE_NODE: Final = re.compile(r"REPLOG_(NODE_ID|ADVERTISE_ADDRESS|BIND_ADDRESS|ENDPOINTS|JOIN|INITIAL_MEMBERS)=")
_COPY: Final = re.compile(r"(?m)^(node\d)/releases/\d+\.json:(.*)$")


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    number: int = 0
    image: str = ""
    """The image's digest. It is empty until the checks have passed, so no node has this release."""
    image_name: str = ""
    settings: Mapping[str, str] = field(default_factory=dict)
    """The text of each settings file. It is empty if another tool has deployed the release."""
    variables: str = ""
    """Once it is finished, a digest of the variables that the nodes have got."""
    commit: str = ""
    is_dirty: bool = False
    operator: str = ""
    time: str = ""
    returns_to: int = 0
    """In a rollback, the number of the release whose image and settings it has."""
    is_finished: bool = False
    """All nodes that took part have become ready with it."""

    def is_among(self, deployed: Mapping[str, Deployed]) -> bool:
        """Whether any node still runs this finished release. Another tool may have replaced it."""
        return (self.image, self.variables) in deployed.values()

    @property
    def outcome(self) -> str:
        return "finished" if self.is_finished else "unfinished" if self.image else "no node changed"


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
            found[node] = Deployed(image, _variables_of(container))
    return found


def _variables_of(container: Mapping[str, Any]) -> str:
    shared = sorted(each for each in container["Config"].get("Env") or () if not _OF_ONE_NODE.match(each))
    return hashlib.sha256(json.dumps(shared).encode()).hexdigest()[:32]


def this_operator() -> str:
    try:
        user = os.environ.get("USER") or getpass.getuser()
    except (ImportError, KeyError, OSError):  # the user has no name, as in some containers
        user = "a user"
    return f"{user} on {socket.gethostname()}"


def of_this_clone(cluster: Cluster) -> Release:
    """Describe the release that a build of the present files would be."""
    host = cluster.host
    head = host.run("git", "rev-parse", "HEAD", streams=Streams.SILENT)
    commit = head.output.strip() if head.has_succeeded else ""
    changes = host.run("git", "status", "--porcelain", streams=Streams.SILENT).output
    settings = _texts(host, cluster.settings_files) | cluster.other_settings
    return Release(commit=commit, is_dirty=bool(commit and changes), settings=settings)


def _texts(host: Host, files: Sequence[str]) -> dict[str, str]:
    return {name: text for name in files if (text := host.read(name)) is not None}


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
        ordered = sorted(copies, key=lambda each: (each.number, each.is_finished, bool(each.image), each.time))
        self._releases = {each.number: each for each in ordered}

    @property
    def releases(self) -> list[Release]:
        """All of them, beginning with the oldest."""
        return [self._releases[number] for number in sorted(self._releases)][-_RELEASES_KEPT:]

    @property
    def current(self) -> Release | None:
        """The last release that has passed its checks, which the nodes have or are getting."""
        return next((each for each in reversed(self.releases) if each.image), None)

    def nodes_up_to_date(self) -> list[str]:
        """Return the nodes in use that took part in the last finished release."""
        last = next((each for each in reversed(self.releases) if each.is_finished), None)
        nodes = self._cluster.current_nodes()
        return [node for node in nodes if last is None or self._copies.get(node, {}).get(last.number) == last]

    def _origin_of(self, digest: str) -> Release:
        return next((each for each in reversed(self.releases) if each.image == digest), Release())

    def for_next_image(self, release: Release, *, is_built: bool) -> Release:
        """Keep the image that new containers get, and return `release` with it.

        The clone's commit describes only an image that this command has built.
        """
        digest, name = self._cluster.keep_image(), self._cluster.image_name()
        origin = release if is_built else self._origin_of(digest)
        return replace(release, image=digest, image_name=name, commit=origin.commit, is_dirty=origin.is_dirty)

    # -- Recording --------------------------------------------------------------------------------

    def add(self, release: Release) -> Release:
        """Record a deployment by this user. It replaces an attempt that has changed no node."""
        last = self.releases[-1] if self._releases else None
        number = 1 if last is None else last.number + 1 if last.image else last.number
        now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
        return self._record(replace(release, number=number, operator=this_operator(), time=now))

    def finish(self, release: Release) -> None:
        """Record that all nodes in use have `release`, and delete the images of old releases."""
        container = next(filter(None, map(self._cluster.container, self._cluster.current_nodes())))
        self._record(replace(release, is_finished=True, variables=_variables_of(container)))
        self.copy_to(self._cluster.current_nodes())
        finished = dict.fromkeys(each.image for each in reversed(self.releases) if each.is_finished)
        for store in self._cluster.image_stores():
            store.keep_only([*finished][:IMAGES_KEPT])

    def note_what_runs(self) -> None:
        """Record the nodes' release if something else, such as Compose, has deployed it."""
        cluster, current = self._cluster, self.current
        if current is not None and not current.is_finished:
            return
        running = deployed_on(cluster, cluster.current_nodes())
        if running and (current is None or not current.is_among(running)):
            digest, variables = Counter(running.values()).most_common(1)[0][0]
            for node in (node for node in running if running[node].image == digest):
                container, store = cluster.container(node) or {}, cluster.image_store(node)
                store.keep(store.image_of(container))
            origin = self._origin_of(digest)
            self._record(
                Release(
                    number=max(self._releases, default=0) + 1,
                    image=digest,
                    variables=variables,
                    image_name=container["Config"]["Image"],
                    commit=origin.commit,
                    is_dirty=origin.is_dirty,
                    time=f"{container['Created'][:19]}Z",
                    is_finished=True,
                )
            )

    def _record(self, release: Release) -> Release:
        self._releases[release.number] = release
        self._write(self._cluster.current_nodes(), [release])
        return release

    def copy_to(self, nodes: Sequence[str]) -> None:
        """Give these nodes the whole history. They must have the last finished release."""
        held = [self._copies.get(node, {}) for node in nodes]
        self._write(nodes, [each for each in self.releases if any(one.get(each.number) != each for one in held)])

    def _write(self, nodes: Sequence[str], releases: Sequence[Release]) -> None:
        for commands in _batches(releases):
            # With several hosts, each runs this, and has only the directory of its own node.
            self._cluster.with_keys(
                f"for node in {' '.join(nodes)}; do [ ! -d $node ] || (mkdir -p $node/releases; cd $node/releases;"
                f" {commands} ls | head -n -{_RELEASES_KEPT} | xargs rm -f; sync .); done"
            )
        for node in nodes:
            self._copies.setdefault(node, {}).update({each.number: each for each in releases})


def keep_rollback(cluster: Cluster, history: History) -> None:
    """Before a restore or a recovery, keep the settings of a rollback, unless a build has ended it.

    The clone still has the settings of the release that was undone.
    """
    if (current := history.current) is None or not current.returns_to:
        return
    is_same = cluster.image_stores()[0].digest(cluster.image_name()) == current.image
    if is_same and (files := cluster.use_settings(current.settings)):
        cluster.warn(f"the nodes keep the settings of release {current.returns_to}, and not those in {files[0]}")


def record_start(cluster: Cluster, *, is_built: bool) -> None:
    """Record the release with which all nodes have just started, after a founding or a restore."""
    history = History(cluster)
    release, current = history.for_next_image(of_this_clone(cluster), is_built=is_built), history.current
    is_same = current is not None and (current.image, current.settings) == (release.image, release.settings)
    history.finish(current if current is not None and is_same else history.add(release))


def _batches(releases: Sequence[Release]) -> Iterator[str]:
    """Yield shell commands that write the files. Each file appears whole, the newest one last."""
    commands = ""
    for each in releases:
        text = shlex.quote(json.dumps(asdict(each)))
        commands += f"printf '%s\\n' {text} >.new; sync .new; mv .new {each.number:06}.json; "
        if len(commands) > _SCRIPT_CHARACTERS or each is releases[-1]:
            yield commands
            commands = ""
