"""`StoreService`: the key-value store's roles, watches, alarms and compaction on a node."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

from prometheus_client.core import GaugeMetricFamily, Metric

from replog.kv import alarms
from replog.kv.commands import for_admins
from replog.kv.early_compaction import CompactedStore
from replog.kv.leases import Leases
from replog.kv.targets import target_of
from replog.kv.upkeep import StoreUpkeep
from replog.kv.watch import Watched, WatchHub
from replog.service import ClientRole, ServiceContext
from replog.service.built_in import ActiveAlarm, BuiltInService


class ServedStore(Watched, CompactedStore, Protocol):
    """What the service needs of `replog.kv.store.KeyValueStore`."""

    leases: Leases


class StoreService(BuiltInService):
    def __init__(self, context: ServiceContext, store: ServedStore) -> None:
        super().__init__(context)
        self._store = store
        self.hub = WatchHub(store, self.context.config.caller_bytes_max)
        self.upkeep = StoreUpkeep(store, context)
        self.for_admins, self.hold_query = for_admins, self._hold_watch

    def connect(self) -> None:
        self.hub.joined, self.hub.left = self.context.commit_waiters.join, self.context.commit_waiters.leave
        self.context.call_after_restore(self.hub.poll)

    def command_role(self, command: bytes) -> ClientRole:
        return ClientRole.ADMIN if for_admins([command]) else ClientRole.WRITER

    def describe_command(self, command: bytes) -> tuple[str, str]:
        return for_admins([command]), target_of(command)

    def alarms(self) -> tuple[ActiveAlarm, ...]:
        return alarms.describe(self._store.alarms)

    def metrics(self) -> Iterator[Metric]:
        """The state's metrics are absent while the gate is closed, since they would be too low."""
        yield GaugeMetricFamily("replog_kv_watches", "Open watches on this node, of both APIs", self.hub.watches)
        if self.context.gate.refusal() is not None:
            return
        store, versions = self._store, self._store.versions
        size_bytes = versions.size_bytes + store.leases.size_bytes
        yield GaugeMetricFamily(
            "replog_kv_size_bytes", "Size of keys, values, history and leases, as the quota counts it", size_bytes
        )
        yield GaugeMetricFamily("replog_kv_keys", "Live keys", len(versions))
        yield GaugeMetricFamily("replog_kv_revision", "Current revision", store.revision)
        yield GaugeMetricFamily(
            "replog_kv_compacted_revision", "Revision up to which history is compacted", versions.compacted
        )
        yield GaugeMetricFamily("replog_kv_leases", "Active leases", len(store.leases.by_id))
        raised = GaugeMetricFamily("replog_kv_alarm", "1 while any member has raised this alarm", labels=["alarm"])
        for name in alarms.NAMES:
            raised.add_metric([name], any(each.kind == name for each in self.alarms()))
        yield raised

    async def run(self) -> None:
        await self.upkeep.run()

    async def _hold_watch(self, request: bytes, seconds: float) -> bytes:
        await self.context.gate.enter()
        return await self.hub.hold_back(request, seconds)
