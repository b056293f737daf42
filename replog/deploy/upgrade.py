"""Deploys new code and settings to a Compose cluster, one node at a time."""

from __future__ import annotations

import re
from contextlib import nullcontext
from typing import Final

from replog.deploy import env_file, rolling
from replog.deploy.cluster import Cluster
from replog.deploy.history import History, of_this_clone
from replog.deploy.host import Failure, Streams
from replog.deploy.layout import SETTINGS

_CHECK: Final = r"""
    [ ! -e /opt/replog/build-warnings.txt ] || cat /opt/replog/build-warnings.txt >&2
    settings=$(exec replog config check --json)
    app=$(printf %s "$settings" | python3 -c "import json, sys; print(json.load(sys.stdin)[\"process\"][\"app\"])")
    [ -n "$1" ] && [ "$app" != kv ] && [ -e $REPLOG_DATA_DIR/hard_state ] || exit 0
    option=${2:-}
    if [ -n "$option" ] && ! replog check --help | grep -q -e "$option"; then
        option=
        echo "note: that release has replog 0.17 or older, whose check also fails for methods that later" \
            "releases have added. If those are its only errors, repeat the command with --no-check." >&2
    fi
    replog check "$app" --data-dir $REPLOG_DATA_DIR $option"""
"""Runs in the new image, beside the running node. The key-value store has no user code to check."""
_OF_CLIENTS: Final = ("REPLOG_ENDPOINTS", "REPLOG_USER", "REPLOG_ETCD_USER")
_LIST_BACKUPS: Final = r"""
    case ${REPLOG_BACKUP_TO:-} in *://*) ;; *) exit 0 ;; esac
    echo "$REPLOG_BACKUP_TO"
    exec replog backup list "$REPLOG_BACKUP_TO" 2>&1"""
"""Prints the location of a backup that needs credentials, and fails unless it can read it."""


def upgrade(cluster: Cluster, *, builds: bool, checks: bool) -> None:
    prepare(cluster)
    history = History(cluster) if cluster.is_generated else None
    if history is not None:
        history.note_what_runs()
        release = history.add(of_this_clone(cluster))  # if this attempt fails, a rollback undoes no other
        if not builds:
            cluster.align_images(history.nodes_up_to_date())
    with cluster.new_image() if builds else nullcontext():
        check_release(cluster, checks=checks)
    if history is not None:
        release = history.add(history.for_next_image(release, is_built=builds))
    _warn_of_unknown_settings(cluster)  # after the long output of the build
    undo = f"run `{cluster.program} rollback`, or correct it" if history is not None else "correct or revert it"
    rolling.replace_nodes(cluster, f"If the change has caused this failure, {undo}. Otherwise repeat the command")
    if history is not None:
        history.finish(release)
    cluster.show_status(cluster.current_nodes()[0])


def prepare(cluster: Cluster) -> None:
    """Raise `Failure` if no release could be deployed now."""
    cluster.claim()
    cluster.remedy = "no node was changed"
    cluster.check_started()
    rolling.check_enough_nodes(cluster)
    cluster.check_links()


def check_release(cluster: Cluster, *, checks: bool, is_rollback: bool = False) -> None:
    """Raise `Failure` unless the nodes could start with their next image and settings."""
    nodes = cluster.current_nodes()
    cluster.issue_certificates(is_quiet=True)
    # The data of a node that is down may be outdated, or be the reason why it is down.
    node = next(filter(cluster.is_ready, nodes), nodes[0])
    options = ("--rollback",) if is_rollback else ()
    cluster.offline(node, "-euc", _CHECK, "check", "yes" if checks else "", *options, program="sh").checked()
    if checks:
        _check_backup_access(cluster, node)
    cluster.check_can_start(nodes)


def _check_backup_access(cluster: Cluster, node: str) -> None:
    """Refuse credentials that fail where the running node's work, as stale ones do."""
    new = cluster.offline(node, "-c", _LIST_BACKUPS, program="sh", streams=Streams.SILENT)
    if new.has_succeeded:
        return
    old = cluster.inside(node, "sh", "-c", _LIST_BACKUPS, streams=Streams.SILENT)
    location, _, error = new.output.strip().partition("\n")
    if old.has_succeeded and location and old.output.splitlines()[:1] == [location]:
        raise Failure(
            f"{node} can read its backup, but could not with this clone's secrets and settings: {error}\n"
            "Correct the credentials, or deploy them all the same with --no-check."
        )


def _warn_of_unknown_settings(cluster: Cluster) -> None:
    """Compose drops the variables that no file names, so a misspelled one would go unnoticed."""
    host = cluster.host
    passed = host.read(f"{cluster.checkout}/cluster/compose-settings.env") or ""
    used = re.findall(r"\w+", "\n".join((passed, host.read_all("*.y*ml"), host.read_all("app/*.y*ml"))))
    cause = f"has no effect; settings belong in {SETTINGS}"
    for name in env_file.recorded(host):
        if name.startswith("REPLOG_") and name not in (*used, *_OF_CLIENTS):
            cluster.warn(
                f"warning: {name} in .env {cause if cluster.is_generated else 'is not a setting, and has no effect'}"
            )
