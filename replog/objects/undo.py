"""Rollback of a command that raised, using a shadow copy of the object.

The shadow copy (`Twin`) lags behind the object and replays its successful commands in batches. A
command that raises is never replayed, so the copy holds the previous state, and only the attributes
that differ are copied back.

The cost is a second run of each command, memory for a second state, and a comparison of both states
when a command raises. `@command(undo=False)` opts out for commands that raise before they change
anything. If all commands of an object opt out, it has no shadow copy.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from typing import Any

from replog.objects.calls import encode, rebuilt
from replog.objects.replicated import Replicated, set_state
from replog.text.loggers import named_logger

logger = named_logger("replog")

Step = bytes | int
"""A command that has succeeded, or a time that `advance` was called with."""


class Twin:
    """A shadow copy of `original`, and the steps that it has not replayed yet."""

    def __init__(self, original: Replicated, run: Callable[[Replicated, bytes], object]) -> None:
        """`run` applies an encoded command to an object."""
        self.steps: list[Step] = []
        self._original = original
        self._run = run
        self.instance = type(original).__new__(type(original))
        self.reset(deepcopy(vars(original)))

    def reset(self, attributes: dict[str, Any]) -> None:
        """Restart from `attributes`, a copy of the original's new state."""
        self.steps.clear()
        set_state(self.instance, attributes)

    def catch_up(self) -> bool:
        """Replay the pending steps.

        Returns False if one fails although it succeeded on the original, which means that the class
        is nondeterministic.
        """
        steps, self.steps[:] = self.steps[:], []
        try:
            for step in steps:
                if type(step) is int:
                    self.instance.advance(step)
                else:
                    self._run(self.instance, step)  # type: ignore[arg-type]  # the line above has narrowed it
        except Exception:
            logger.exception(
                "%r did the same again, and failed: its commands must not depend on a clock, randomness or anything"
                " outside",
                self._original,
            )
            self.reset(deepcopy(vars(self._original)))
            return False
        return True

    def again(
        self, step: bytes, encode_result: Callable[[Any], bytes], *, elsewhere: bool
    ) -> tuple[dict[str, Any], bytes]:
        """Run the command `step` on a copy of the shadow copy; return its state and result.

        Exceptions propagate. `elsewhere` changes the order of sets, to simulate another node.
        """
        copy = type(self._original).__new__(type(self._original))
        state = deepcopy(vars(self.instance))
        set_state(copy, rebuilt(state, _in_another_order) if elsewhere else state)
        result = encode_result(self._run(copy, step))
        return vars(copy), result

    def undo(self) -> None:
        """Restore the original's state from before the step that failed."""
        if not self.catch_up():
            return  # the previous state is unknown
        now, before = vars(self._original), vars(self.instance)
        for name in now.keys() - before.keys():
            del now[name]
        for name, value in before.items():
            if name not in now or not _same(now[name], value):
                now[name], before[name] = self._copied(value, now.get(name))

    def undo_all(self) -> None:
        """Like `undo`, but copy the whole state.

        `undo` compares encodings, so it misses changed types and aliasing.
        """
        set_state(self._original, deepcopy(vars(self.instance)))

    def _copied(self, value: object, spoilt: object) -> tuple[object, object]:
        """`value` for the original and for the twin."""
        try:
            return deepcopy(value), value
        except Exception:
            # All nodes do the same here. The failed command is unlikely to have changed this value.
            logger.exception("%r holds a %s, which cannot be copied", self._original, type(value).__name__)
            return value, spoilt


def _same(one: object, other: object) -> bool:
    """Whether both encode identically. Unlike `==`, this notices the order of dicts."""
    try:
        return encode(one) == encode(other)
    except (TypeError, ValueError, OverflowError, RecursionError):
        return False


def _in_another_order(kind: type, items: Any) -> Any:
    """Rebuild a set with a larger hash table, which changes its iteration order."""
    if kind is not set:
        return kind(items)
    found = set(items)
    others = {((number,),) for number in range(100 + 10 * len(items))} - found
    found |= others
    for other in others:
        found.remove(other)  # `found -= others` would make the table smaller
    return found
