"""Reaches the states behind the handles of hosted objects, to plant values without a command."""

from __future__ import annotations

from typing import Any

from replog.objects.hosted import Hosted
from replog.objects.old_rules.shadowed import Shadowed


def overwrite(hosted: Hosted, **values: Any) -> None:
    """Store `values` as attributes on this node alone, without a copy or a check."""
    hosted._host.executor.install(hosted, vars(hosted.instance) | values, (), lambda: None)


def shadowed(hosted: Hosted) -> Shadowed:
    """Return what the rules of cluster versions up to 16 keep for an object."""
    return hosted._host.old_rules._shadowed[hosted]
