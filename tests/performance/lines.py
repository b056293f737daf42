"""Counts the lines that code executes, a measure of work that does not depend on the machine."""

import gc
import sys
from contextlib import contextmanager


@contextmanager
def without_collections():
    """A garbage collection runs callbacks, and the finalizers of what other tests have left."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def lines_of(steps):
    """The lines that each step executes."""
    counts, before = [0], sys.gettrace()

    def trace(_frame, event, _argument):
        counts[-1] += event == "line"
        return trace

    with without_collections():
        sys.settrace(trace)
        try:
            for _ in steps:
                counts.append(0)  # noqa: PERF401 - `trace` uses the list meanwhile
        finally:
            sys.settrace(before)
    return counts
