"""Returns a Compose cluster to an earlier release, whose image the nodes still have."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from replog.deploy import env_file, rolling
from replog.deploy.cluster import Cluster
from replog.deploy.history import IMAGES_KEPT, History, Release
from replog.deploy.host import Failure
from replog.deploy.upgrade import check_release, prepare

_DISCARD: Final = "REPLOG_DISCARD"
_DISCARDING: Final = re.compile(rf"(?m)^[ \t]*(?:export +)?{_DISCARD}[ \t]*=.*\n?")


def rollback(cluster: Cluster, number: int | None, *, checks: bool) -> None:
    """Deploy the release `number`, or else the former one."""
    prepare(cluster)
    history = History(cluster)
    history.note_what_runs()
    target = _former(cluster, history) if number is None else _numbered(cluster, history, number)
    if not any(target.image in store.kept() for store in cluster.image_stores()):
        raise Failure(
            f"the image of release {target.number} is gone; the nodes keep those of {IMAGES_KEPT} releases. Check out"
            f" {f'the commit {target.commit}' if target.commit else 'its code'}, and run: {cluster.program} upgrade"
        )
    commit = f", of the commit {target.commit[:12]}" if target.commit else ""
    cluster.host.say(f"Returning to release {target.number}{commit}.")
    settings = _with_own_confirmation(cluster, target.settings)
    cluster.use_settings(settings, pins=True)  # the user may check out other files meanwhile
    cluster.remedy = (
        f"no node was changed. If the error asks for the setting `discard`, write {_DISCARD}=PATH,PATH into"
        f" {cluster.settings_files[-1]}, and repeat the command"
    )
    with cluster.kept_image(target.image, target.image_name):
        check_release(cluster, checks=checks, is_rollback=True)
    cluster.keep_image()  # on a host that has joined since that release
    release = history.releases[-1]
    if (release.returns_to, release.settings) != (target.number, settings):  # or else this is a repetition
        release = history.add(replace(target, settings=settings, returns_to=target.number, is_finished=False))
    rolling.replace_nodes(cluster, "Correct the cause, and repeat the command")
    history.finish(release)
    cluster.show_status(cluster.current_nodes()[0])
    if edited := _differences(cluster, settings):
        cluster.warn(
            f"the nodes have the settings of release {target.number}, which differ from {' and '.join(edited)}. Revert"
            f" that, or the next upgrade deploys it again. On one host, `{cluster.compose_name} up` does so too"
        )
    elif not target.settings:
        cluster.warn(f"the settings of release {target.number} were not recorded, so the nodes have this clone's")


def _with_own_confirmation(cluster: Cluster, settings: Mapping[str, str]) -> dict[str, str]:
    """Take `REPLOG_DISCARD` from the clone, and never from the release.

    It lets the former code delete what a later release has added. Only the user who rolls back can
    confirm that.
    """
    texts = {name: _DISCARDING.sub("", text) for name, text in settings.items()}
    for name, text in texts.items():
        if own := _DISCARDING.findall(cluster.host.read(name) or ""):
            texts[name] = f"{text.rstrip()}\n{own[-1].rstrip()}\n"
    return texts


def _differences(cluster: Cluster, settings: Mapping[str, str]) -> list[str]:
    """Name each of the clone's files that contradicts `settings`, with the variables concerned."""
    found = []
    for file in filter(settings.__contains__, cluster.settings_files):
        own, released = env_file.parse(cluster.host.read(file) or ""), env_file.parse(settings[file])
        if names := sorted(name for name in {*own, *released} if own.get(name) != released.get(name)):
            found.append(f"{file} in {', '.join(names)}")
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
    *earlier, last = history.releases or [Release()]
    further = f"To go further back, name a release of `{cluster.program} history`"
    if last.returns_to:
        if last.is_finished:
            cluster.warn(f"release {last.number} is already a rollback. {further}")
        return next((each for each in earlier if each.number == last.returns_to), last)
    if (former := next((each for each in reversed(earlier) if each.is_finished), None)) is None:
        raise Failure(f"no earlier release is recorded. Check out the former code, and run: {cluster.program} upgrade")
    if not last.image and history.current == former:
        cluster.warn(f"the last upgrade has changed no node, so all keep release {former.number}. {further}")
    if last.is_finished and former.image == last.image and former.settings in ({}, last.settings):
        raise Failure(
            f"release {former.number} has the same image as release {last.number}, and no other recorded settings."
            f" To undo a change of the secrets or of a compose file, revert it, and run `{cluster.program} upgrade"
            f" --no-build`. {further}."
        )
    return former
