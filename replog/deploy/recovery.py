"""Starts a new history of a Compose cluster, from a backup or from one surviving node."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from replog.deploy.backups import BackupOptions, parse_options
from replog.deploy.cluster import FIVE, THREE, Cluster
from replog.deploy.containers import DATA
from replog.deploy.history import History
from replog.deploy.host import Failure, Streams
from replog.deploy.release import prepare_start, record_start
from replog.deploy.saved_logs import LogKeeper
from replog.deploy.scaling import reset, set_members, start_voter
from replog.deploy.start_lock import lock


def restore(cluster: Cluster, arguments: Sequence[str]) -> None:
    options = parse_options(cluster.host, arguments)
    cluster.claim()
    cluster.equip(cluster.reachable_nodes())
    history = None
    if cluster.is_generated:
        cluster.align_images(History(cluster).nodes_up_to_date())
        history = prepare_start(cluster)
    with options.readable_in(cluster) as readable:
        _restore(cluster, readable, history, " ".join(["restore", *options.arguments]))


def _restore(cluster: Cluster, options: BackupOptions, history: History | None, event: str) -> None:
    if {"--dry-run", "--help", "-h"} & set(options.arguments):
        options.run(cluster, "restore").checked()
        return
    _check_absent_nodes(cluster)
    first = cluster.reachable_nodes()[0]
    # The old data is set aside, so a trial that cannot finish must not refuse the restore.
    options = replace(options, arguments=tuple(word for word in options.arguments if word != "--force"))
    _rehearse(cluster, options)
    cluster.check_links()
    cluster.check_can_start(cluster.reachable_nodes())
    _lock(cluster, history)
    reset(cluster, cluster.reachable_nodes())
    founder = f"{first}={cluster.address(first)}"
    # The rehearsal has made the check.
    restored = options.run(cluster, "restore", "--initial-members", founder, "--no-check", streams=Streams.CAPTURED)
    cluster.show_without_advice(restored)
    _continue_from(cluster, first, event)


def _check_absent_nodes(cluster: Cluster) -> None:
    """A node that cannot be stopped keeps the former history, though as a minority."""
    if not cluster.problems:
        return
    cluster.require_majority()
    if unnamed := cluster.unconfirmed():
        raise Failure(
            f"{', '.join(unnamed)} cannot be stopped or reset, so no node was stopped. The restored cluster would"
            " tolerate fewer failures, and a node that is left out could answer stale reads with the former data until"
            f" `{cluster.program} up` resets it. To accept that, add"
            f" {cluster.options_without(unnamed)}"
        )


def _rehearse(cluster: Cluster, options: BackupOptions) -> None:
    check = ["--check"] if options.checks else []
    try:
        cluster.show_without_advice(options.run(cluster, "restore", "--dry-run", *check, streams=Streams.CAPTURED))
    except Failure:
        place = "your project" if cluster.is_generated else "`app`"
        raise Failure(
            f"no node was stopped. If the backup needs other code, put that into {place}, and run\n"
            f"`{cluster.build_command()}` before you restore."
        ) from None


def show_logs(cluster: Cluster) -> None:
    """Stop all nodes, and describe each one's log, so that the user can choose the survivor."""
    _stop(cluster)
    for node in cluster.reachable_nodes():
        cluster.host.say(f"== {node}")
        cluster.offline(node, "recover", DATA)  # fails for an empty node


def recover(cluster: Cluster, survivor: str) -> None:
    _stop(cluster)
    history = prepare_start(cluster) if cluster.is_generated else None
    cluster.offline(survivor, "recover", DATA, streams=Streams.CAPTURED).checked()  # an empty node locks nothing
    _lock(cluster, history)
    cluster.show_without_advice(cluster.offline(survivor, "recover", DATA, "--yes", streams=Streams.CAPTURED))
    reset(cluster, [node for node in cluster.reachable_nodes() if node != survivor])
    _continue_from(cluster, survivor, f"recover {survivor}")


def _stop(cluster: Cluster) -> None:
    cluster.claim()
    if cluster.find_contact() is not None:
        raise Failure("the cluster has a leader; to recover it anyway, stop all nodes first")
    cluster.stop(cluster.reachable_nodes())


def _lock(cluster: Cluster, history: History | None) -> None:
    """The nodes may get new containers afterwards, so their logs are saved."""
    lock(cluster)
    if history is not None:
        for node in cluster.current_nodes():
            LogKeeper(cluster, history).keep_node(node)


def _continue_from(cluster: Cluster, node: str, event: str) -> None:
    """Start `node`, which is the only one with data, and add the others."""
    if node not in THREE:
        cluster.record_size(len(FIVE))  # or Compose may refuse to start it
    start_voter(cluster, node, locked=True)
    nodes = cluster.current_nodes()
    cluster.remedy = f"{node} has the data; add the others with: {cluster.start_command(nodes)}"
    set_members(cluster, node, nodes, locked=True)
    cluster.remedy = (
        f"the nodes serve the data, so do not repeat this. For the application, see: {cluster.program} logs"
    )
    if cluster.is_generated:
        record_start(cluster, is_built=False, event=event)
    cluster.remedy = ""
    cluster.show_status(node)
    if cluster.problems:
        cluster.warn(f"warning: the cluster lacks {', '.join(cluster.problems)}. {cluster.way_to_catch_up()}")
    if bare := [each for each in cluster.reachable_nodes() if not cluster.has_volumes(each)]:
        cluster.host.say(f"To add {', '.join(bare)}, run: {cluster.start_command(bare)}")
