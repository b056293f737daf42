"""One step in passing a log and a node's data directory back and forth between two systems.

Usage: python -m tests.windows.exchange DIRECTORY STEP, with the steps 0, 1, 2 and so on. Each step
verifies what the earlier ones wrote, and appends to it.
"""

from __future__ import annotations

import sys
from pathlib import Path

import replog
from replog import wal
from replog.server.local_files import free_ports

ENTRIES = 100
OPTIONS = wal.WalOptions(segment_bytes_max=8192)


class Steps(replog.Replicated):
    def __init__(self) -> None:
        self.count = 0

    @replog.command
    def add(self) -> int:
        self.count += 1
        return self.count


def entry(sequence: int) -> bytes:
    """Has the bytes that a file in text mode would translate or stop at."""
    return b"\r\n\n\x1a" + bytes(range(sequence % 256))


def extend(directory: Path, count: int) -> dict[str, bytes]:
    """Append up to `count` entries, and return the segment files."""
    if not wal.exists(str(directory)):
        wal.create(str(directory), OPTIONS)
    with wal.open(str(directory), OPTIONS) as log:
        assert log.recovery.is_clean
        log.append_many([entry(sequence) for sequence in range(log.next_sequence, count)])
    return {path.name: path.read_bytes() for path in directory.glob("*.wal")}


def main(directory: Path, step: int) -> None:
    if step:
        assert list(wal.Reader(str(directory / "log"))) == [(each, entry(each)) for each in range(step * ENTRIES)]
    count = (step + 1) * ENTRIES
    assert extend(directory / "log", count) == extend(directory / f"alone-{step}", count)

    if not step:
        (directory / "address").write_text(f"127.0.0.1:{free_ports(1)[0]}")
    cluster, steps = replog.ClusterConfig(initial_members={"n1": (directory / "address").read_text()}), Steps()
    with replog.blocking.Node(cluster, replog.NodeConfig(node_id="n1", data_dir=str(directory / "n1")), steps) as node:
        assert node.call(steps.add) == step + 1
    print(f"step {step} on {sys.platform}: {count} entries, with the same bytes as when written here alone")


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
