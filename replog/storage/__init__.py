"""A node's durable storage: hard state, log and snapshots.

`interface` defines what the replica needs, and `data_directory` implements it on disk.
"""

from typing import TYPE_CHECKING

from replog.deprecated.imports import old_names

if not TYPE_CHECKING:
    __getattr__ = old_names(__name__)
