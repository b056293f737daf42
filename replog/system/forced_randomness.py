"""Dictates what the modules `random` and `secrets` draw in one thread, to expose their use.

Two ordinary runs of `if random.random() < 0.01` would mostly agree.
"""

from __future__ import annotations

import random
import secrets
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from replog.system.replacements import Replacements

_ALMOST_ONE: Final = 1 - 2**-53


class _Forced(threading.local):
    is_high = False
    later: random.Random | None = None
    """None unless this thread's values are forced."""
    is_first = True


_forced: Final = _Forced()


@contextmanager
def forced_randomness(is_high: bool) -> Iterator[None]:
    """Make the first value the highest or the lowest possible one.

    The later ones follow from a fixed seed, since a loop may draw until it gets a new value.
    """
    with _replacements.in_place():
        _forced.is_high, _forced.later, _forced.is_first = is_high, random.Random(int(is_high)), True
        try:
            yield
        finally:
            _forced.later = None


def _stand_in(original: Callable[..., Any], name: str, highest: Callable[..., Any]) -> Callable[..., Any]:
    def draw(*limit: int) -> Any:
        if _forced.later is None:
            return original(*limit)
        is_first, _forced.is_first = _forced.is_first, False
        return highest(*limit) * _forced.is_high if is_first else getattr(_forced.later, name)(*limit)

    return draw


def _stand_ins() -> Iterator[tuple[Any, str, object]]:
    """All other methods of a generator call these three."""
    highest: dict[str, Callable[..., Any]] = {
        "random": lambda: _ALMOST_ONE,
        "getrandbits": lambda bits: 2**bits - 1,
        "_randbelow": lambda limit: limit - 1,
    }
    generators = (getattr(each.choice, "__self__", None) for each in (random, secrets))
    for owner in (random, *filter(None, generators)):
        for name, function in highest.items():
            if hasattr(owner, name):
                yield owner, name, _stand_in(getattr(owner, name), name, function)


_replacements: Final = Replacements(_stand_ins)
