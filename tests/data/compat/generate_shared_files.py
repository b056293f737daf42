"""Writes `backup-14-files`: an event log's continuous backup, before and after it is encrypted.

Run it as `python -m tests.data.compat.generate_shared_files`. The fixture is frozen with format 14.
"""

import asyncio
import shutil
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from replog import Node
from replog.events import EventLog, EventLogService, segments
from tests.data.compat.generate_event_log import RECORDS
from tests.integration.backup.support import NEVER, PUBLIC, shipped
from tests.unit.events.support import embedded_node

TARGET = Path(__file__).with_name("backup-14-files")


async def write(directory):
    unused = embedded_node(directory, node=Node, disk_reserve_bytes=0, backup_to=TARGET, **NEVER)
    for recipients, records in ([], RECORDS[:10]), ([PUBLIC], RECORDS[10:]):
        async with Node(
            unused.cluster, replace(unused.config, backup_recipients=recipients), EventLogService()
        ) as node:
            await shipped(node)
            await EventLog(node).append_batch(records)
            await shipped(node)
            node._shipper._tenure._needs_snapshot = True
            await node._shipper._tenure._renew_snapshot()


if __name__ == "__main__":
    segments.SEGMENT_BYTES = 2500
    shutil.rmtree(TARGET, ignore_errors=True)
    with TemporaryDirectory() as data:
        asyncio.run(write(data))
