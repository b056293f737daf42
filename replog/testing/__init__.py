"""Tools to test with, for users of replog: try a state machine, check a history, run a seed.

- `cluster` gives a test three nodes in some milliseconds: ``docs/testing.md``.
- `check_state_machine` tries a state machine or a replicated class of your own:
  ``docs/state-machines.md``.
- `histories` judges whether what clients did is linearizable.
- `simulator` runs whole clusters in virtual time, from a seed: ``docs/testing.md``.

The same is on the command line: ``python -m replog.testing --help``.

Inside, `machines` is the suite for state machines, `disks` are virtual disks and the crashes they
can have, `properties` are the rules that a cluster keeps, and `mutants` are bugs that the rules
must catch.
"""

from typing import TYPE_CHECKING

from replog._exports import lazy

if TYPE_CHECKING:
    from replog.testing import histories, shell
    from replog.testing.clusters import Cluster, cluster, encode_call, virtual_time
    from replog.testing.disks.memory_storage import MemoryDisk, MemoryStorage
    from replog.testing.machines.suite import MachineReport, ReplogFault, StateMachineFault, check_state_machine
else:
    __getattr__, __dir__ = lazy(
        __name__,
        {
            "clusters": ["Cluster", "cluster", "encode_call", "virtual_time"],
            "disks.memory_storage": ["MemoryDisk", "MemoryStorage"],
            "machines.suite": ["MachineReport", "ReplogFault", "StateMachineFault", "check_state_machine"],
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
    "cluster",
    "encode_call",
    "histories",
    "shell",
    "virtual_time",
]
