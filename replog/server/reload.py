"""Reloads the configuration of a running node, on SIGHUP."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from replog.errors import ConfigError
from replog.kv.etcd.api import EtcdApi
from replog.node.internals import endpoints_of, reconfigure, report_trouble
from replog.node.node import Node
from replog.server.config_file import Configuration, effective_values
from replog.server.logs import configure_log
from replog.text.loggers import named_logger

logger = named_logger("replog.server")

RELOADABLE: Final[Mapping[str, tuple[str, ...]]] = {
    "node": ("accept_joins", "leader_priority", "snapshot_bytes_per_second", "trailing_entries", "trailing_bytes"),
    "process": ("log_level", "log_format"),
    "etcd": ("quota_bytes", "operations_max", "progress_seconds", "lease_reads"),
}
"""By section, the settings that are read each time they are used."""


class Reloader:
    """Applies what may change in a running node, and names the rest."""

    def __init__(self, node: Node, running: Configuration, load: Callable[[], Configuration]) -> None:
        """`load` reads the configuration from the same sources as at startup."""
        self._node = node
        self._running = running
        self._load = load

    async def run(self, requested: asyncio.Event) -> None:
        """Reload whenever `requested` is set, until cancelled."""
        while True:
            await requested.wait()
            requested.clear()
            try:
                self._apply(await asyncio.to_thread(self._load))
            except ConfigError as error:
                logger.error("%s: reload failed, nothing was changed: %s", self._running.node.node_id, error)  # noqa: TRY400
                report_trouble(
                    self._node, "config_reload_failed", f"reload failed, so the old configuration stays in use: {error}"
                )
            except Exception as error:
                logger.exception("%s: reload failed", self._running.node.node_id)
                report_trouble(
                    self._node, "config_reload_failed", f"reload failed with {type(error).__name__}; see the node's log"
                )
            else:
                report_trouble(self._node, "config_reload_failed", "")

    def _apply(self, loaded: Configuration) -> None:
        running, before = self._running, effective_values(self._running)
        applied, deferred = [], []
        for section, values in effective_values(loaded).items():
            changes: dict[str, Any] = {}
            for name, value in values.items():
                if value == before[section][name]:
                    continue
                if name in RELOADABLE.get(section, ()):
                    changes[name] = value
                    applied.append(f"{section}.{name} = {value}")
                else:
                    deferred.append(f"{section}.{name}")
            if changes:
                running = replace(running, **{section: replace(getattr(running, section), **changes)})
        used, given = running.node.app_settings, loaded.node.app_settings
        deferred += [f"app.{name}" for name in {**used, **given} if used.get(name) != given.get(name)]
        self._running = running
        configure_log(running)
        reconfigure(self._node, running.node)
        if (endpoints := endpoints_of(self._node)) is not None and isinstance(api := endpoints.services, EtcdApi):
            api.options = running.etcd
        node_id = running.node.node_id
        logger.info("%s: reloaded the configuration: %s", node_id, ", ".join(applied) or "nothing to apply")
        report_trouble(
            self._node, "restart_needed", f"these changes need a restart: {', '.join(deferred)}" if deferred else ""
        )
        if deferred:
            logger.warning("%s: these changes need a restart: %s", node_id, ", ".join(deferred))
