"""`replog compose up` on one host: founds the cluster, or starts what is not running."""

from __future__ import annotations

from replog.deploy import applications, pin
from replog.deploy.history import History
from replog.deploy.one_host import OneHost
from replog.deploy.release import record_start, show_verdict
from replog.deploy.trial import check_own_files


def up(cluster: OneHost) -> None:
    """Containers that exist stay as they are, since only an upgrade replaces them safely."""
    cluster.claim()
    is_built = is_new = False
    if cluster.is_generated and not cluster.has_containers():
        check_own_files(cluster)
        is_built = cluster.build_missing_image()
        if is_new := (history := History(cluster)).current is None:
            pin.unpin()  # the copies are those of a cluster whose volumes were deleted
            cluster.use(history.files_of_clone())
    cluster.start_all()
    for node in cluster.current_nodes():
        cluster.wait_until_ready(node)
    if is_new:
        release = record_start(cluster, is_built=is_built)
        cluster.show_status()
        show_verdict(cluster, release)
    else:
        applications.wait_until_healthy(cluster)
        cluster.show_status()
