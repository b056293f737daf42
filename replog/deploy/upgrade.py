"""Deploys the clone's code, settings and secrets to a Compose cluster."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Final

from replog.deploy import release_secrets
from replog.deploy.cluster import Cluster
from replog.deploy.history import History, of_this_clone
from replog.deploy.release import deploy, open_history, prepare, replace_nodes_first
from replog.deploy.release_files import Files
from replog.deploy.release_secrets import Confirmed
from replog.deploy.trial import check_own_files, check_release

_ONE_LAYER: Final = "COPY --from=build /opt /opt"
"""The line with which a Dockerfile of replog 0.18 puts the code into the layer of the libraries."""


def _upgrade_checkout(cluster: Cluster, *, builds: bool, checks: bool) -> None:
    """Upgrade the cluster of a checkout of replog, which records no releases."""
    prepare(cluster)
    check_own_files(cluster)
    with cluster.new_image() if builds else nullcontext():
        check_release(cluster, checks=checks)
    remedy = "If the change is at fault, correct or revert it. Otherwise repeat the command"
    replace_nodes_first(cluster, remedy)
    cluster.show_status(cluster.current_nodes()[0])


def upgrade(cluster: Cluster, confirmed: Confirmed | None = None, *, builds: bool, checks: bool) -> None:
    if not cluster.is_generated:
        _upgrade_checkout(cluster, builds=builds, checks=checks)
        return
    prepare(cluster)
    history = open_history(cluster)
    attempt = history.add(of_this_clone(cluster))  # if this attempt fails, a rollback undoes no other
    check_own_files(cluster)
    cluster.use(files := _next_files(cluster, history, confirmed or Confirmed()))
    if not builds:
        cluster.align_images(history.nodes_up_to_date())
    elif _ONE_LAYER in (cluster.host.read("Dockerfile") or "").splitlines():
        cluster.warn(
            "this Dockerfile puts all libraries into the layer of your code, and records no commit. To get the"
            " current one, delete it and run: replog init"
        )
    with cluster.new_image() if builds else nullcontext():
        check_release(cluster, checks=checks)
    release = history.add(history.with_next_files(history.for_next_image(attempt, is_built=builds), files))
    remedy = f"If the change is at fault, run `{cluster.program} rollback`, or correct it. Otherwise repeat the command"
    deploy(cluster, history, release, remedy, checks=checks, is_back=False)


def _next_files(cluster: Cluster, history: History, confirmed: Confirmed) -> Files:
    path, present = cluster.secrets_file, history.secrets
    own = release_secrets.read(cluster.host, path)
    release_secrets.check(present, own, confirmed, path)
    secrets = release_secrets.merged(present, own, confirmed.removed).values
    if change := release_secrets.describe_change(present.values, secrets):
        cluster.host.say(f"Among the secrets, this release {change}.")
    if kept := {name: value for name, value in secrets.items() if name not in own}:
        cluster.host.say(f"The nodes keep {', '.join(kept)}, which {path} lacks. To remove one: --remove-secret NAME")
        cluster.complete_secrets_file(kept)
    return cluster.files_of_clone(secrets)
