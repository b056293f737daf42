"""The checksums by which nodes compare their states, which are computed in steps. Internal."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Final, NamedTuple, TypeVar

_T = TypeVar("_T")

Parts = dict[str, int]
STRICT_PREFIX: Final = "strictly: "


class Digest(NamedTuple):
    """32-bit checksums of a state, by name. Nodes compare those that both have."""

    parts: Parts
    thread_seconds: float = 0.0
    """How long commands had to wait for it in another thread."""
    all_parts: Callable[[], Iterable[str]] | None = None
    """If a digest of this state may be only a sample: lists the names of all parts."""
    is_corrupt: bool = False
    """The state machine has found that its own memory has changed."""
    has_gaps: bool = False
    """Some of the state has no part, so equal parts do not verify it."""
    strict_parts: Parts | None = None
    """Checksums that also cover what `parts` ignore, such as the order of a dict.

    Only they show that no command could tell two states apart. They may differ between healthy
    nodes, so a mismatch proves nothing. None means that `parts` ignore nothing.
    """

    @property
    def with_strict_parts(self) -> Parts:
        return self.parts | {STRICT_PREFIX + name: each for name, each in (self.strict_parts or {}).items()}


def finish(steps: Generator[None, None, _T]) -> _T:
    """Run all `steps`, and return their result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: _T = end.value
            return result
