"""Runs a query while the cluster still serves at version 16, whose states have no working copy."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

from replog.objects.default_keys import default_lengths, drop_defaults
from replog.objects.encoding.survey import has_more_values
from replog.objects.hosted import Hosted
from replog.objects.old_rules.shadow import ScratchCopies
from replog.objects.replicated import Replicated, live_view
from replog.objects.routing import Router
from replog.objects.state import TINY

_R = TypeVar("_R")


def run_query(router: Router, objects: Sequence[Hosted], hosted: Hosted, query: Callable[[Replicated], _R]) -> _R:
    """Run `query` on copies if the states are small. Otherwise only undo what reading can add."""
    if hosted.is_built_in:
        return query(hosted.instance)
    if not any(has_more_values(vars(each.instance), TINY) for each in objects):
        copies = ScratchCopies(live_view)
        return router.repeat(copies, query, copies(hosted.instance))
    values = [vars(each.instance).get(name) for each in objects for name in each.state.with_defaultdicts()]
    lengths = default_lengths(values)
    try:
        return router.repeat(live_view, query, live_view(hosted.instance))
    finally:
        drop_defaults(lengths)
