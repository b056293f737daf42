"""Returns a Compose cluster to an earlier release, whose image the nodes still have."""

from __future__ import annotations

from dataclasses import replace

from replog.deploy import env_file, git, release_secrets
from replog.deploy.cluster import Cluster
from replog.deploy.containers import data_mount
from replog.deploy.history import IMAGES_KEPT, History, Release
from replog.deploy.host import Failure
from replog.deploy.release import deploy, open_history, prepare
from replog.deploy.release_files import Files
from replog.deploy.trial import check_release


def rollback(cluster: Cluster, number: int | None, *, checks: bool) -> None:
    """Deploy the release `number`, or else the former one."""
    prepare(cluster)
    history = open_history(cluster)
    target = _former(cluster, history) if number is None else _numbered(cluster, history, number)
    if not any(target.image in store.kept() for store in cluster.image_stores()):
        raise Failure(
            f"the image of release {target.number} is gone; the nodes keep those of {IMAGES_KEPT} releases. Check out"
            f" {f'the commit {target.commit}' if target.commit else 'its code'}, and run: {cluster.program} upgrade"
        )
    cluster.host.say(f"Returning to {target.title}.")
    cluster.use(files := _files_of(cluster, history, target), copies=True)  # the user may check out other files
    with cluster.kept_image(target.image, target.image_name):
        check_release(cluster, checks=checks, is_rollback=True)
    cluster.keep_image()  # on a host that has joined since that release
    others = (each for each in reversed(history.deployments) if each.image and each.origin != target.origin)
    undone = next(others, target)
    wanted = replace(target.with_files(files), returns_to=target.number, event="", applications=cluster.applications())
    release = history.releases[-1]
    if release.returns_to != target.number or not release.is_like(wanted):  # or else this is a repetition
        release = history.add(wanted)
    is_back = undone.origin > target.origin
    deploy(cluster, history, release, "Correct the cause, and repeat the command", checks=checks, is_back=is_back)
    if is_back:
        cluster.host.say(
            f"To read the logs of release {undone.number}: {cluster.program} logs --release {undone.number}"
        )
    head = git.head(cluster.host)
    has_other_code = head.id and (head.is_dirty or head != git.Commit(target.commit, target.is_dirty))
    if edited := [*([f"the code of commit {head.label}"] if has_other_code else []), *_differences(cluster, files)]:
        cluster.warn(
            f"warning: your clone differs from release {target.number}: {'; '.join(edited)}. The next upgrade deploys"
            " that, so correct or revert it first"
        )


def _files_of(cluster: Cluster, history: History, target: Release) -> Files:
    files = history.files_of(target)
    if lacking := [
        name for name, own in (("settings", target.settings or None), ("secrets", target.secrets)) if own is None
    ]:
        cluster.warn(f"the {' and '.join(lacking)} of release {target.number} were not recorded, so they do not return")
    if change := release_secrets.describe_change(history.secrets.values, files.secrets):
        cluster.host.say(f"Among the secrets, this {change}.")
    present = {node: data_mount(each) for node in cluster.current_nodes() if (each := cluster.container(node))}
    # Its former volume has outdated data, if it still exists.
    if moved := [node for node, mount in present.items() if target.data_mounts.get(node, mount) != mount]:
        cluster.warn(f"the data of {', '.join(moved)} has moved since that release, so your compose files apply")
        return replace(files, compose=cluster.files_of_clone({}).compose)
    return files


def _differences(cluster: Cluster, files: Files) -> list[str]:
    """Name each of the clone's files that contradicts `files`, with the variables concerned."""
    own = cluster.files_of_clone({})
    found = [name for name, text in own.compose.items() if files.compose.get(name) != text]
    for file, text in files.settings.items():
        written, released = env_file.parse(own.settings.get(file, "")), env_file.parse(text)
        # An added version limit must stay, or the next upgrade prevents a rollback of replog.
        compared = {*written} - {"REPLOG_CLUSTER_VERSION_MAX"} | {*released}
        if names := sorted(name for name in compared if written.get(name) != released.get(name)):
            found.append(f"{file} in {', '.join(names)}")
    try:
        secrets = release_secrets.read(cluster.host, cluster.secrets_file)
    except Failure:
        return [*found, cluster.secrets_file]
    if names := sorted(name for name, value in secrets.items() if files.secrets.get(name) != value):
        found.append(f"{cluster.secrets_file} in {', '.join(names)}")
    return found


def _numbered(cluster: Cluster, history: History, number: int) -> Release:
    if (found := next((each for each in history.releases if each.number == number and each.image), None)) is None:
        raise Failure(f"no node has had a release {number}; see: {cluster.program} history")
    return found


def _former(cluster: Cluster, history: History) -> Release:
    """Return the last release that was finished before the latest attempt to deploy one.

    So `upgrade || rollback` undoes nothing if the upgrade has failed before it changed a node, and
    a repeated rollback goes no further back.
    """
    *earlier, last = history.deployments or [Release()]
    further = f"To go further back, name a release of `{cluster.program} history`"
    if last.returns_to:
        if last.is_finished:
            cluster.warn(f"release {last.number} is already a rollback. {further}")
        return next((each for each in history.releases if each.number == last.returns_to), last)
    if (former := next((each for each in reversed(earlier) if each.is_finished), None)) is None:
        raise Failure(f"no earlier release is recorded. Check out the former code, and run: {cluster.program} upgrade")
    if not last.image and earlier[-1] == former:
        cluster.warn(f"the last upgrade has changed no node, so all keep release {former.number}. {further}")
    if last.is_finished and former.is_like(last):
        raise Failure(f"release {last.number} has changed nothing since release {former.number}. {further}.")
    return former
