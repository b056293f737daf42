"""Node processes with an injected bug, or with a disk whose faults can be switched on.

The launcher starts the process with `command`, and the process creates its node with `maker`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Final

from cluster.chaos.disk import open_switched_storage
from cluster.chaos.planted import ForgetfulStore, open_lying_storage
from replog.config import ClusterConfig, NodeConfig
from replog.errors import ConfigError
from replog.kv.etcd.api import EtcdApi
from replog.node.node import Node
from replog.server.config_file import Configuration
from replog.server.process import MakeNode, configured_machine
from replog.storage.interface import Storage
from replog.text.loggers import named_logger

logger = named_logger("replog.cluster.faults")

FAULTS: Final = ("ack-before-sync", "drop-entry", "drop-once")
"""The injectable bugs, which `cluster.chaos.planted` describes."""


def command(plant: str = "", *, switched_disk: bool = False) -> tuple[str, ...]:
    """The command that starts such a node, for `LocalCluster.command`. Raises `ConfigError`."""
    check_fault(plant)
    planted = ("--plant", plant) if plant else ()
    return (sys.executable, "-m", "cluster", "chaos-node", *planted, *(["--switched-disk"] if switched_disk else []))


def check_fault(plant: str) -> None:
    """Raise `ConfigError` unless `plant` is empty or names a fault."""
    if plant and plant.partition("@")[0] not in FAULTS:
        raise ConfigError("--plant", plant, "one of " + ", ".join(FAULTS) + ", optionally followed by @NODE")


def maker(plant: str = "", *, switched_disk: bool = False) -> MakeNode:
    """Makes a normal node, but with a disk that has switches, and with the fault `plant`.

    `plant` is ``FAULT`` or ``FAULT@NODE``. Raises `ConfigError`.
    """
    check_fault(plant)
    fault, _, planted_in = plant.partition("@")

    def make(configuration: Configuration) -> Node:
        node_id = configuration.node.node_id
        state_machine = configured_machine(configuration.process)
        open_storage: Callable[[ClusterConfig, NodeConfig], Storage] | None = (
            open_switched_storage if switched_disk else None
        )
        if fault and planted_in in ("", node_id):
            logger.warning("%s: FAULT PLANTED: %s; this node loses data on purpose", node_id, fault)
            if fault == "ack-before-sync":
                open_storage = open_lying_storage
            else:
                state_machine = ForgetfulStore(times_max=1 if fault == "drop-once" else None)
        return Node(
            configuration.cluster, configuration.node, state_machine, open_storage=open_storage, services=EtcdApi
        )

    return make
