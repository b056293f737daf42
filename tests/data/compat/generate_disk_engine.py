"""Writes the fixture of the disk engine's current format: its files, and their snapshot.

    python -m tests.data.compat.generate_disk_engine

Run it once for each new `replog.kv.disk.rows.FORMAT`. Never change an existing fixture.
"""

from pathlib import Path

from replog.cluster_version import VERSION_4
from replog.kv.commands import Compact, Delete, Grant, Put, encode_command, encode_put
from replog.kv.disk.rows import FORMAT
from tests.unit.kv.engines import checkpoint, opened


def main():
    directory = Path(__file__).with_name(f"disk-engine-{FORMAT}")
    (directory / "state").mkdir(parents=True)
    store = opened(directory / "state")
    store.set_cluster_version(VERSION_4)
    commands = [encode_put(b"key/%03d" % number, b"%d" % number) for number in range(520)]
    others = Grant(7, 60), Put(b"leased", b"x", 7), Put(b"key/001", bytes(1000)), Compact(523), Delete(b"key/002")
    store.apply_batch(1, 1, 1_000, [*commands, *map(encode_command, others), encode_put(b"key/003", b"new")])
    while store.versions.hurry():
        store.versions.clean(1)
    checkpoint(store)
    with open(directory / "snapshot", "wb") as file:
        store.snapshot().write(file)
    store.close()
    for pattern in ("LOG*", "LOCK", "*.log"):
        for path in directory.rglob(pattern):
            path.unlink()


if __name__ == "__main__":
    main()
