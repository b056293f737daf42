"""Writes the fixture of a backup format. That of a released format is frozen: do not replace it.

python tests/data/compat/generate_backup.py tests/data/compat/backup-1
python tests/data/compat/generate_backup.py tests/data/compat/backup-1-age PUBLIC_KEY
python tests/data/compat/generate_backup.py tests/data/compat/backup-14 PUBLIC_KEY 14

single.rbk       from `create_backup`
continuous/      from `backup_to`, of the same key-value cluster
expected.json    the index, the time and the keys after each write
key.txt          from `age-keygen`, for the encrypted fixture; it protects nothing else
"""

import asyncio
import json
import sys
import tempfile
from datetime import UTC, datetime
from pathlib import Path

from replog import ClusterConfig, Node, NodeConfig
from replog.backup import merging
from replog.kv.commands import Put, encode_command
from replog.kv.store import KeyValueStore


async def generate(target: Path, directory: str, recipients: list[str], version: int):
    cluster = ClusterConfig(cluster_id="fixture", initial_members={"n1": "127.0.0.1:0"})
    config = NodeConfig(
        node_id="n1",
        data_dir=directory,
        backup_to=target / "continuous",
        backup_interval_seconds=0.01,
        backup_recipients=recipients,
        cluster_version_max=version,
    )
    keys, points = {}, []
    async with Node(cluster, config, KeyValueStore()) as node:
        await node.propose(encode_command(Put(b"key", b"first")))
        await asyncio.sleep(1)
        for number in range(4):
            keys = {"key": "first", **keys, f"key{number}": f"value {number}"}
            await node.propose(encode_command(Put(b"key%d" % number, b"value %d" % number)))
            await asyncio.sleep(0.2)
            points.append({"index": node.applied_index, "time": datetime.now(UTC).isoformat(), "keys": keys})
            await asyncio.sleep(0.2)
        if version >= 14:  # the fixture has merged files
            merging.FILES_MIN = 2
            merging.GROWTH_MIN = 2
            for _ in range(2):
                await node._shipper._tenure._merge()
        await node.create_backup(target / "single.rbk")
    (target / "expected.json").write_text(json.dumps(points, indent=1) + "\n")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(generate(Path(sys.argv[1]), scratch, sys.argv[2:3], int((*sys.argv[3:], 5)[0])))
