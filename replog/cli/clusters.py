"""The clusters of a project, from `replog up` or `replog init`, and the choice of one of them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from replog.deploy import layout
from replog.deploy.host import Failure, Host
from replog.deploy.hosts import inventory
from replog.deploy.hosts.environment import DEFAULT, Environment, named_in
from replog.errors import CallerError
from replog.security.discovery import SERVICES_DIRECTORY, local_clusters
from replog.server.config_file import load
from replog.server.local import LocalCluster
from replog.server.services import OBJECTS, HostedApp, service_of
from replog.server.state_machine import KEY_VALUE
from replog.text.escaping import quote


@dataclass(frozen=True)
class ProjectCluster:
    directory: str
    is_deployed: bool = False
    """The directory is a home of `replog init`, rather than a cluster of `replog up`."""

    @cached_property
    def service(self) -> HostedApp:
        if self.is_deployed:
            return service_of(layout.app_of(Host(), self.directory) or KEY_VALUE)
        path, first = Path(self.directory), next(iter(LocalCluster.open(self.directory).nodes.values()))
        app = load(first.config_path, {}).process.app
        if path.parent.name == SERVICES_DIRECTORY:  # `replog up` has imported the classes to name it
            return service_of(app, lambda _: path.name != OBJECTS)
        return service_of(app)


def started_by_up(directory: str) -> list[ProjectCluster]:
    return [ProjectCluster(each) for each in local_clusters(directory)]


def deployed_by_init(project: str) -> list[ProjectCluster]:
    homes = layout.homes(Host(), project) if Path(project).is_dir() else []
    return [ProjectCluster(each, is_deployed=True) for each in homes]


def homes_with(name: str, project: str = ".") -> tuple[Environment, list[str]]:
    """Return the named environment, and the deployments that have it. Raises `CallerError`."""
    present = {each.directory: named_in(each.directory) for each in deployed_by_init(project)}
    if not (homes := [home for home, found in present.items() if name in (each.name for each in found)]):
        names = ", ".join(sorted({each.name for found in present.values() for each in found}))
        remedy = f"it has {names}" if names else f"`replog init --env {quote(name)} --hosts A,B,C` adds one"
        raise CallerError(f"this project has no environment {quote(name)}; {remedy}")
    return Environment(name), homes


def access_to(home: str, environment: Environment = DEFAULT) -> layout.Access:
    """Return how to reach the cluster of a home: on its hosts if it has any, or else here."""
    try:
        listed = inventory.read(home, environment)
    except Failure as failure:
        raise CallerError(str(failure)) from None
    if listed is None:
        return layout.access_to(Host(), home)
    return layout.Access(listed.endpoints, str(listed.client_certificates))


def suitable(clusters: Sequence[ProjectCluster], app: str) -> list[ProjectCluster]:
    """Return the clusters that host `app`, or all if none does. `app` can also be `OBJECTS`."""
    if not app or len(clusters) < 2:
        return list(clusters)
    wanted = HostedApp(name=OBJECTS, app="") if app == OBJECTS else service_of(app)
    same = [each for each in clusters if each.service.app == app]
    return same or [each for each in clusters if wanted.continues(each.service)] or list(clusters)


def ambiguity(clusters: Sequence[ProjectCluster]) -> CallerError:
    choices = " or ".join(f"--dir {quote(each.directory)} ({each.service.app})" for each in clusters)
    return CallerError(f"this project has several clusters; choose one with {choices}")
