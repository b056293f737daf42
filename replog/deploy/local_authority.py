"""Replaces the CA of a cluster on one host, whose key is in a volume beside the certificates."""

from __future__ import annotations

from typing import Final

from replog.deploy import start_lock
from replog.deploy.cluster import Cluster
from replog.deploy.host import Failure

_SET_ASIDE: Final = r"""
    if [ -d authority ] && [ -n "$(find authority -maxdepth 1 -type f)" ]; then
        former=$(mktemp -d authority/former-XXXXXX)
        find authority -maxdepth 1 -type f -exec mv -t $former {} +
    fi
    rm -f */tls.crt */tls.key"""
"""Running nodes keep the certificates that they have loaded until they find new ones."""


def replace(cluster: Cluster) -> None:
    """Issue every certificate from a new CA. The files of the former one are set aside."""
    cluster.claim()
    if start_lock.is_locked(cluster):
        raise Failure(
            f"a restore or recovery is unfinished. Repeat it, or abandon it with `{cluster.program} unlock`; then"
            " repeat this command"
        )
    cluster.remedy = "repeat the command; until then, the nodes cannot restart"
    cluster.with_keys(_SET_ASIDE)
    cluster.issue_certificates(is_quiet=True)
    cluster.remedy = ""
    cluster.host.say(
        "The nodes have a new CA. Restart your clients, and give those outside of Compose a new certificate.\n"
        f"If the nodes are stopped, start them with: {cluster.compose_name} up --detach"
    )
