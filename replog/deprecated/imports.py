"""Deprecated import paths: modules that have moved, and names that a module no longer exports."""

from __future__ import annotations

import sys
from collections.abc import Callable
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final

from replog.deprecated.aliases import warn

MODULES: Final = {
    "replog.arguments": "replog.validation.arguments",
    "replog.budgets": "replog.net.quotas",
    "replog.client.calls": "replog.client.requests",
    "replog.metrics": "replog.node.metrics.collector",
    "replog.metrics.collector": "replog.node.metrics.collector",
    "replog.object_access": "replog.client.object_access",
    "replog.object_names": "replog.statemachine.kinds",
    "replog.object_requests": "replog.service.requests",
    "replog.objects.access": "replog.objects.caller",
    "replog.objects.annotations": "replog.objects.encoding.annotations",
    "replog.objects.announcements": "replog.objects.evolution.announcements",
    "replog.objects.comparison": "replog.objects.rollback.comparison",
    "replog.objects.compatibility": "replog.objects.evolution.compatibility",
    "replog.objects.conversion": "replog.objects.encoding.conversion",
    "replog.objects.converters": "replog.objects.encoding.converters",
    "replog.objects.copying": "replog.objects.rollback.copying",
    "replog.objects.defaults": "replog.objects.encoding.defaults",
    "replog.objects.generics": "replog.objects.encoding.records",
    "replog.objects.imprint": "replog.objects.rollback.imprint",
    "replog.objects.initial_values": "replog.objects.evolution.initial_values",
    "replog.objects.lineage": "replog.objects.evolution.lineage",
    "replog.objects.recipes.blocks": "replog.service.leases.blocks",
    "replog.objects.records": "replog.objects.encoding.records",
    "replog.objects.remedies": "replog.objects.evolution.remedies",
    "replog.objects.scalars": "replog.objects.encoding.scalars",
    "replog.objects.schema": "replog.objects.encoding.schema",
    "replog.objects.shapes": "replog.objects.encoding.shapes",
    "replog.objects.survey": "replog.objects.encoding.survey",
    "replog.objects.tags": "replog.objects.encoding.tags",
    "replog.objects.undo": "replog.objects.rollback.undo",
    "replog.objects.values": "replog.objects.encoding.values",
    "replog.objects.versions": "replog.objects.evolution.versions",
    "replog.raft.membership": "replog.raft.rules.membership",
    "replog.security.finding": "replog.security.discovery",
    "replog.snapshot": "replog.storage.snapshots.store",
    "replog.snapshot.store": "replog.storage.snapshots.store",
    "replog.sqlite.async_dialect": "replog.sqlite.dialect",
    "replog.storage.disk": "replog.storage.data_directory",
    "replog.storage.frames": "replog.storage.entry_frames",
    "replog.storage.memory": "replog.testing.disks.memory_storage",
    "replog.storage.recovery_offline": "replog.storage.quorum_recovery",
    "replog.testing.machine_suite": "replog.testing.machines.suite",
    "replog.testing.simulator.world": "replog.testing.simulator.workload",
    "replog.testing.simulator.world.faults": "replog.testing.simulator.profiles",
    "replog.testing.simulator.world.kv_workload": "replog.testing.simulator.workload",
    "replog.transport.direct": "replog.transport.transport",
    "replog.transport.identity": "replog.transport.handshake",
    "replog.wal.tip": "replog.wal.append_fast",
    "replog.wal.turn": "replog.wal.fair_lock",
}
"""The current module for each former one."""

SILENT_MODULES: Final = {
    "replog.bridge": "replog.client.object_access",
    "replog.bridge.access": "replog.client.object_access",
    "replog.bridge.caller": "replog.objects.caller",
    "replog.bridge.requests": "replog.service.requests",
    "replog.codec": "replog.storage.codec",
    "replog.leases": "replog.service.leases",
    "replog.leases.blocks": "replog.service.leases.blocks",
    "replog.leases.keeper": "replog.service.leases.keeper",
    "replog.query_deadline": "replog.service.query_deadline",
}
"""Former modules that import without a warning, because a program had good reason to name them.

A released warning or manual named them, or they defined a class that applications receive, so that
a pickle may name them.
"""
_ALL_MODULES: Final = MODULES | SILENT_MODULES

NAMES: Final = {
    "replog.cli.main.main": "replog_program.main",
    "replog.object_names.no_object": "replog.errors.requests.no_object",
    "replog.objects.access.ObjectAccess": "replog.client.object_access.ObjectAccess",
    "replog.storage.DiskStorage": "replog.storage.data_directory.DiskStorage",
    "replog.storage.EntryFrameCodec": "replog.storage.entry_frames.EntryFrameCodec",
    "replog.storage.FrameCodec": "replog.storage.interface.FrameCodec",
    "replog.storage.MemoryDisk": "replog.testing.MemoryDisk",
    "replog.storage.MemoryStorage": "replog.testing.MemoryStorage",
    "replog.storage.Recovered": "replog.storage.interface.Recovered",
    "replog.storage.Storage": "replog.storage.interface.Storage",
    "replog.storage.Write": "replog.storage.interface.Write",
    "replog.storage.frames.join": "replog.storage.batches.join",
    "replog.storage.frames.join_ends": "replog.storage.batches.join_ends",
    "replog.storage.memory.PersistFault": "replog.compat.storage.PersistFault",
    "replog.storage.recovery_offline.recovered_membership": "replog.compat.storage.recovered_membership",
    "replog.testing.simulator.world.faults.Weather": "replog.testing.simulator.profiles.FaultProfile",
    "replog.testing.simulator.world.faults.draw_weather": "replog.testing.simulator.profiles.generate_faults",
    "replog.transport.Identity": "replog.compat.identity.Identity",
    "replog.transport.handshake.Identity": "replog.compat.identity.Identity",
    "replog.wal.Header": "replog.wal.format.header.Header",
}
"""The current path for each former one."""

REMOVED: Final = {
    "replog.transport.GrpcTransport": "use replog.Node, which connects to its peers itself",
    "replog.transport.InprocNetwork": "use replog.testing.cluster for a cluster in one process",
    "replog.transport.InprocTransport": "use replog.testing.cluster for a cluster in one process",
}
"""Classes that can be imported but not instantiated, with the advice."""


def old_names(module: str) -> Callable[[str], Any]:
    """The `__getattr__` of a module that had more names in an earlier release."""

    def get(name: str) -> Any:
        path = f"{module}.{name}"
        if path in NAMES:
            home, _, current = NAMES[path].rpartition(".")
            warn(path, "it has no successor" if home.startswith("replog.compat") else f"use {NAMES[path]}")
            return getattr(import_module(home), current)
        if path in REMOVED:
            warn(path, REMOVED[path])
            return _removed_class(path)
        if path in _ALL_MODULES:
            return import_module(path)
        if module in _ALL_MODULES and not name.startswith("_"):
            return getattr(import_module(_ALL_MODULES[module]), name)
        if name == "__all__":  # for `import *`
            if module in _ALL_MODULES:
                return [each for each in vars(import_module(_ALL_MODULES[module])) if not each.startswith("_")]
            if names := [each.rpartition(".")[2] for each in NAMES if each.rpartition(".")[0] == module]:
                return names
        raise AttributeError(f"module {module!r} has no attribute {name!r}")

    return get


def _removed_class(path: str) -> type:
    def refuse(*_args: object, **_kwargs: object) -> None:
        raise NotImplementedError(f"{path} was removed: {REMOVED[path]}")

    return type(path.rpartition(".")[2], (), {"__init__": refuse})


class _MovedModules:
    """The finder and loader of former modules. Python consults it only if it finds no file."""

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self, is_package=True) if name in _ALL_MODULES else None  # type: ignore[arg-type]

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        if module.__name__ in MODULES:
            warn(f"the module {module.__name__}", f"use {MODULES[module.__name__]}")
        vars(module)["__getattr__"] = old_names(module.__name__)


def install() -> None:
    sys.meta_path.append(_MovedModules())
