"""Test tools: in-process clusters, a state machine checker, a linearizability checker, a simulator.

- `cluster` starts three nodes in virtual time, within milliseconds.
- `check_state_machine` checks a state machine or a replicated class against replog's rules.
- `check_upgrade` checks new code for replicated objects against a cluster or a data directory.
- `histories` checks whether a history of client operations is linearizable.
- `shell` runs asyncio programs, including whole nodes, on a deterministic virtual event loop.
- `simulator` runs seeded fault-injection tests of a cluster.

See ``docs/state-machines.md``, and ``python -m replog.testing --help`` for the command line.
"""

from typing import TYPE_CHECKING

from replog._exports import lazy

if TYPE_CHECKING:
    from replog.testing import histories, shell
    from replog.testing.clusters import Cluster, cluster, encode_call, virtual_time
    from replog.testing.disks.memory_storage import MemoryDisk, MemoryStorage
    from replog.testing.machines.suite import MachineReport, ReplogFault, StateMachineFault, check_state_machine
    from replog.testing.upgrades import check_upgrade
else:
    __getattr__, __dir__ = lazy(
        __name__,
        {
            "clusters": ["Cluster", "cluster", "encode_call", "virtual_time"],
            "disks.memory_storage": ["MemoryDisk", "MemoryStorage"],
            "machines.suite": ["MachineReport", "ReplogFault", "StateMachineFault", "check_state_machine"],
            "upgrades": ["check_upgrade"],
        },
    )

__all__ = [
    "Cluster",
    "MachineReport",
    "MemoryDisk",
    "MemoryStorage",
    "ReplogFault",
    "StateMachineFault",
    "check_state_machine",
    "check_upgrade",
    "cluster",
    "encode_call",
    "histories",
    "shell",
    "virtual_time",
]
