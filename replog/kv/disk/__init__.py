"""The disk engine of the key-value store. It needs the `disk` extra.

::

    store      DiskKeyValueStore    checkpoints, and which database is current
    versions   DiskVersions         the MVCC key space, as rows of five tables (`rows`)
    loading    Loader               writes the rows of a snapshot in bulk
    table      Table                a sorted table: write buffers above the database
    database   Database             RocksDB

The Raft log is the write-ahead log, so RocksDB's own is off. Writes collect in the buffers, and
reach RocksDB only in a checkpoint, which is atomic. After a crash the database is exactly at the
last checkpoint, and the node replays its log from there.
"""

from typing import Final

from replog.config import MIB

CACHE_BYTES_DEFAULT: Final = 64 * MIB
CACHE_BYTES_RANGE: Final = MIB, 2**44
