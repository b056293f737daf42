"""Random numbers for jitter and sampling, from a generator that belongs to the library.

The standard module's generator belongs to the application. If a client drew from it whenever its
background thread retries, a program that has called `random.seed` would not be repeatable. Also,
processes with the same seed would retry in step. These numbers are not fit for secrets.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator, MutableSequence
from contextlib import contextmanager
from random import Random
from typing import Any, Final


class _Source(threading.local):
    generator = Random()
    """All threads share this one, except for a thread that is inside `drawing_from`."""


_source: Final = _Source()

if hasattr(os, "register_at_fork"):  # otherwise all workers of a forking server would draw the same numbers
    os.register_at_fork(after_in_child=_Source.generator.seed)


def random() -> float:
    return _source.generator.random()


def uniform(low: float, high: float) -> float:
    return _source.generator.uniform(low, high)


def shuffle(items: MutableSequence[Any]) -> None:
    _source.generator.shuffle(items)


@contextmanager
def drawing_from(generator: Random) -> Iterator[None]:
    """Replace the generator for the current thread, so that a simulation's seed decides."""
    outer, _source.generator = _source.generator, generator
    try:
        yield
    finally:
        _source.generator = outer
