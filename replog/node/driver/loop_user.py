"""Tells from the stack of a blocked event loop whether the node or its host program blocks it."""

from __future__ import annotations

import sys
from typing import Final

from replog.system.stacks import Stack, package_of

HOST_PROGRAM: Final = "the program that embeds the node is blocking its event loop"
"""Begins the description of such a block, by which peers recognize one."""
_CALL_THE_STATE_MACHINE: Final = (
    "replog.replica.",
    "replog.service.query_deadline",
    "replog.statemachine",
    "replog.objects.machine",
    "replog.objects.execution.",
    "replog.objects.hosted",
    "replog.objects.old_rules.",
    "replog.objects.transactions.executor",
    "replog.objects.transactions.workspace",
    "replog.objects.evolution.",
    "replog.node.long_polls",
)
_WAIT_FOR_THE_PROGRAM: Final = ("replog.blocking.", "replog.sqlite.dbapi", "replog.django.")
"""The blocking clients, which an async handler may call by mistake."""


def is_host_program(stack: Stack) -> bool:
    """Whether `stack` shows neither the node's own code, nor the state machine's on its behalf."""
    modules = [
        str(frame.f_globals.get("__name__")) for frame, _ in stack if package_of(frame) not in sys.stdlib_module_names
    ]
    if not modules or any(each.startswith(_CALL_THE_STATE_MACHINE) for each in modules):
        return False
    return not modules[0].startswith("replog.") or modules[0].startswith(_WAIT_FOR_THE_PROGRAM)
