"""Finds the management command that has called the backend, since Django's hooks do not say.

`sqlflush` and `flush` ask for the same SQL, and `migrate` sends the same signals with `--fake`.
"""

from __future__ import annotations

import sys
import traceback
from typing import Any

from django.core.management.base import BaseCommand


def only_reads() -> bool:
    """Whether the running command only prints or checks something."""
    command, options = _innermost()
    if command == "migrate":
        return bool((options.get("plan") or options.get("check_unapplied")) and not options.get("prune"))
    return command == "sqlflush"


def fakes_migrations() -> bool:
    command, options = _innermost()
    return command == "migrate" and bool(options.get("fake"))


def _innermost() -> tuple[str, dict[str, Any]]:
    """The name and the options of the command, which Django names after its module."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_code is BaseCommand.execute.__code__:
            return type(frame.f_locals["self"]).__module__.rpartition(".")[2], frame.f_locals["options"]
    return "", {}
