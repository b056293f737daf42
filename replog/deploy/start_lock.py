"""Keeps the nodes from starting halfway through a restore or a recovery.

Empty nodes would found a new cluster, and old ones would continue the former one. Without its key a
node cannot start, whichever command starts its container, so the lock renames the keys.
"""

from __future__ import annotations

from typing import Final

from replog.deploy.cluster import Cluster

_RENAME: Final = "for key in node*/tls.key; do [ ! -e $key ] || mv $key $key.locked; done"
_NO_KEYS: Final = "replog-has-no-keys"


def lock(cluster: Cluster) -> None:
    """Lock and stop all nodes."""
    cluster.remedy = "correct the cause and repeat the command; until then, the nodes cannot start"
    found = cluster.with_keys(f"{_RENAME}; ls node*/tls.key.locked >/dev/null 2>&1 || echo {_NO_KEYS}")
    cluster.stop(cluster.reachable_nodes())
    if _NO_KEYS in found:  # the volumes are new, as after `down --volumes`
        cluster.issue_certificates()
        cluster.with_keys(_RENAME)


def is_locked(cluster: Cluster) -> bool:
    return "tls.key.locked" in cluster.with_keys("find . -name tls.key.locked")  # a build may print too


def unlock(cluster: Cluster, nodes: str = "node*") -> None:
    cluster.with_keys(f"for key in {nodes}/tls.key.locked; do [ ! -e $key ] || mv $key ${{key%.locked}}; done")


def abandon(cluster: Cluster) -> None:
    """Unlock all nodes, although the procedure is unfinished."""
    cluster.claim()
    unlock(cluster)
