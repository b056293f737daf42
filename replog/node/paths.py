"""Fixes the meaning of a node's path settings when it starts.

A node opens files for as long as it runs, and the application may call `os.chdir` meanwhile.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from replog.config import NodeConfig
from replog.filesystem import OS_FILE_SYSTEM, anchored, expand_home
from replog.text.loggers import named_logger

logger = named_logger("replog")


def with_absolute_paths(config: NodeConfig, *, has_directory: bool) -> NodeConfig:
    """Return `config` with absolute paths for the data directory and the certificates.

    `has_directory` is false for custom storage, which interprets `data_dir` itself. `backup_to` may
    be a URL, so it is left to `Shipper.anchor`.
    """
    names = ("certificates", "tls_certificate", "tls_key", "tls_ca", *(("data_dir",) if has_directory else ()))
    changes: dict[str, Any] = {}
    for name in names:
        given = getattr(config, name)
        expanded = expand_home(given)
        if (path := anchored(OS_FILE_SYSTEM, expanded)) != given:
            changes[name] = path
        if expanded == f"./{given}":
            logger.warning(
                "%s: %s is %s, and not in the home directory, because it exists under exactly that name or the home"
                " directory is not writable; write %r to confirm that",
                config.node_id,
                name,
                path,
                expanded,
            )
    return replace(config, **changes) if changes else config
