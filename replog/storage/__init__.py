"""One durable thing out of log, hard state and snapshots.

`interface` is what a replica asks for, `data_directory` answers it on a disk."""

from typing import TYPE_CHECKING

from replog.compat.imports import old_names

if not TYPE_CHECKING:
    __getattr__ = old_names(__name__)
