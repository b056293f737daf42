"""What the nodes of a cluster use, and whether that has leveled off."""

import os
from statistics import median
from typing import NamedTuple

from cluster.bench.processes import bytes_on_disk, rss_bytes
from replog.system import platform

MIB = 1 << 20


class Usage(NamedTuple):
    """Each figure is a sum over all nodes, so that it does not depend on which one leads."""

    memory: int
    descriptors: int
    threads: int
    disk: int
    backup: int


TOLERANCES = Usage(
    memory=(0.03, 6 * MIB), descriptors=(0.05, 6), threads=(0.0, 6), disk=(0.10, 8 * MIB), backup=(0.25, 4 * MIB)
)
"""For each resource, the share and the amount by which it may rise together."""


def _entries(pid, name):
    try:
        return len(os.listdir(f"/proc/{pid}/{name}"))
    except OSError:  # a helper process has ended
        return 0


def measure(cluster, backup_directory):
    nodes = [cluster.process(name).pid for name in cluster.nodes]
    readers = [child for pid in nodes for child in platform.descendants(pid)]
    pids = [*nodes, *readers]
    # SQL's reader processes come and go with the leadership, and each outweighs the tolerance.
    # The largest would show a leak in them, and their threads would show a growing number.
    reader_bytes = max((rss_bytes(pid, "RssAnon") for pid in readers), default=0)
    return Usage(
        memory=sum(rss_bytes(pid, "RssAnon") for pid in nodes) + reader_bytes,
        descriptors=sum(_entries(pid, "fd") for pid in pids),
        threads=sum(_entries(pid, "task") for pid in pids),
        # The folders beside the data directories have the nodes' text logs, which only grow.
        disk=sum(bytes_on_disk(node.data_dir) for node in cluster.nodes.values()),
        backup=bytes_on_disk(backup_directory),
    )


def levels(samples):
    """Return the median usage of each third of a run. Snapshots make single samples vary widely."""
    size = len(samples) // 3
    thirds = (samples[:size], samples[size:-size], samples[-size:])
    return [Usage(*map(median, zip(*third, strict=True))) for third in thirds]


def still_rising(samples, rounds):
    """Return the resources that rose after the first third, in which the caches and logs fill.

    `rounds` has the traffic of each third. A backup keeps the writes of a fixed time, so it may
    grow as much as the traffic does when the machine gets faster.
    """
    _, middle, last = levels(samples)
    middle = middle._replace(backup=middle.backup * max(1, rounds[2] / rounds[1]))
    figures = zip(Usage._fields, middle, last, TOLERANCES, strict=True)
    return {
        name: (before, after)
        for name, before, after, (share, amount) in figures
        if after > before * (1 + share) + amount
    }
