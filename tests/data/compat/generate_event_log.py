"""Writes `event-log-14`: a stopped node whose snapshot lists its files, and that snapshot's export.

Run it as `python -m tests.data.compat.generate_event_log`. The fixture is frozen with format 14.
"""

import asyncio
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from replog import Node
from replog.events import EventLog, segments
from tests.unit.events.support import embedded_node

TARGET = Path(__file__).with_name("event-log-14")
RECORDS = [(f"order-{number % 3}", b"%300d" % number) for number in range(20)]


async def write(directory):
    async with embedded_node(directory, node=Node, disk_reserve_bytes=0) as node:
        await EventLog(node).append_batch(RECORDS)
        await node._group.take_snapshot(may_list_files=True)


if __name__ == "__main__":
    segments.SEGMENT_BYTES = 2500
    shutil.rmtree(TARGET, ignore_errors=True)
    with TemporaryDirectory() as data:
        asyncio.run(write(data))
        shutil.copytree(Path(data, "state_machine"), TARGET / "files")
        shutil.copy(max(Path(data).glob("snapshots/*.snap")), TARGET / "listing.snap")
        export = ["snapshot", "export", data, str(TARGET / "exported.snap")]
        subprocess.run([sys.executable, "-m", "replog_program", *export], check=True)
