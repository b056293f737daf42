"""Gives all containers a release that has passed its checks, in an order that fails no call."""

from __future__ import annotations

from dataclasses import replace

from replog.deploy import applications, discarding, rolling
from replog.deploy.cluster import Cluster
from replog.deploy.history import History, Release, of_this_clone
from replog.deploy.host import Failure
from replog.deploy.saved_logs import LogKeeper


def prepare(cluster: Cluster) -> None:
    """Raise `Failure` if no release could be deployed now."""
    cluster.claim()
    cluster.remedy = "no node was changed"
    cluster.check_started()
    rolling.check_enough_nodes(cluster)
    cluster.check_links()


def open_history(cluster: Cluster) -> History:
    """Return the history, with the release that runs. That stays in force if the command fails."""
    history = History(cluster)
    history.note_what_runs()
    if (current := history.current) is not None and current.is_finished and cluster.has_containers():
        cluster.pin(history.files_of(current), blocks=None)
    return history


def deploy(cluster: Cluster, history: History, release: Release, remedy: str, *, checks: bool, is_back: bool) -> None:
    """Replace the containers, and record that. `remedy` applies if one of them fails."""
    files, keeper = history.files_of(release), LogKeeper(cluster, history, release.number)
    cluster.pin(files, blocks=True)
    cluster.remedy = f"some containers may have the change already. {remedy}"
    former = {service for each in history.releases for service in each.applications}
    applications.remove(cluster, former - set(cluster.applications()), keeper)
    if is_back:
        _replace_callers_first(cluster, remedy, keeper)
    else:
        replace_nodes_first(cluster, remedy, keeper)
    discarding.end(cluster, checks=checks)
    cluster.remedy = "all containers have the change, but the history does not say so yet. Repeat the command"
    _finish(cluster, history, release)
    cluster.remedy = ""
    cluster.show_status(cluster.current_nodes()[0])
    show_verdict(cluster, release)


def show_verdict(cluster: Cluster, release: Release) -> None:
    services = ", ".join([*cluster.current_nodes(), *cluster.applications()])
    cluster.host.say(f"Finished {release.title}. These are healthy: {services}.")


def replace_nodes_first(cluster: Cluster, remedy: str, keeper: LogKeeper | None = None) -> None:
    """New callers may use methods that only the new nodes have."""
    rolling.replace_nodes(cluster, remedy, keeper)
    if cluster.applications():
        cluster.remedy = f"the nodes have the change, but not all of the application's containers. {remedy}"
        applications.wait_for_new_code(cluster)
        applications.replace(cluster, keeper)
        cluster.remedy = ""


def _replace_callers_first(cluster: Cluster, remedy: str, keeper: LogKeeper) -> None:
    """The present callers may use methods that the former nodes lack."""
    are_replaced = True
    try:
        applications.replace(cluster, keeper)
    except Failure as failure:  # the nodes of the bad release may be the cause
        are_replaced = False
        cluster.warn(f"{str(failure) or 'the application does not start'}, so the nodes go back first")
    rolling.replace_nodes(cluster, remedy, keeper)
    cluster.remedy = f"the nodes have the change, but the application is not healthy. {remedy}"
    if are_replaced:
        applications.wait_until_healthy(cluster)
    else:
        applications.replace(cluster, keeper)


def _finish(cluster: Cluster, history: History, release: Release) -> None:
    cluster.update_helpers()
    history.finish(release)
    cluster.pin(history.files_of(release), blocks=bool(cluster.problems))


def build_for_restore(cluster: Cluster) -> None:
    """Build the image, which a plain `up` must not give to all nodes at once."""
    if not (cluster.is_generated and cluster.has_containers()):
        cluster.build()
        return
    history = open_history(cluster)
    cluster.use(history.files_of_clone())
    cluster.build()
    if (current := history.current) and cluster.image_stores()[0].digest(cluster.image_name()) != current.image:
        cluster.pin(history.files_of(current), blocks=True)


def prepare_start(cluster: Cluster) -> History:
    """Choose the files with which a restore or a recovery starts all nodes.

    Those are the clone's, except after a rollback: the clone then still has those of the release
    that was undone. A build ends that exception.
    """
    history = open_history(cluster)
    current = history.current or Release()
    if current.returns_to and cluster.image_stores()[0].digest(cluster.image_name()) == current.image:
        cluster.host.say(f"The nodes keep the settings and the secrets of release {current.returns_to}.", stderr=True)
        cluster.use(history.files_of(current))
    else:
        cluster.use(history.files_of_clone())
    return history


def record_start(cluster: Cluster, *, is_built: bool, event: str = "") -> Release:
    """Give the application the release with which all nodes have just started, and record that.

    `event` describes a restore or a recovery, and is empty for a founding.
    """
    history = History(cluster)
    assert cluster.files is not None
    release = history.with_next_files(history.for_next_image(of_this_clone(cluster), is_built=is_built), cluster.files)
    if (current := history.current) is not None and current.is_like(release):
        release = current
    release = history.add(replace(release, event=event))
    try:
        applications.replace(cluster, LogKeeper(cluster, history, release.number))
    finally:  # the nodes have it in any case, and a repetition would replace their data again
        _finish(cluster, history, release)
    return release
