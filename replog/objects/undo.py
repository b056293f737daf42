"""Taking back what a command has changed before it raised.

Each object has a twin with the same state, which lags behind: it gets the commands later, in one
go. A command that raises is never given to the twin. So the twin shows what the state was before,
and only what differs has to be copied back.

This costs a second run of each command, and memory for a second state. A command that raises costs
a comparison of both states. ``@command(undo=False)`` spares all this where a command raises before
it changes anything. An object whose commands all say so has no twin.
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
    """The state of `original` before its last steps, and these steps."""

    def __init__(self, original: Replicated, run: Callable[[Replicated, bytes], object]) -> None:
        """`run` applies an encoded command to an object."""
        self.steps: list[Step] = []
        self._original = original
        self._run = run
        self.instance = type(original).__new__(type(original))
        self.reset(deepcopy(vars(original)))

    def reset(self, attributes: dict[str, Any]) -> None:
        """The original has a new state, of which `attributes` are a copy."""
        self.steps.clear()
        set_state(self.instance, attributes)

    def catch_up(self) -> bool:
        """Have the twin do what the original has done.

        Returns False if it could not, although the original could. The class is not deterministic
        then.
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
        """What a copy of the twin holds after the command `step`, and what that returns.

        Raises what it raises. `elsewhere`: sets have another order, as on other nodes.
        """
        copy = type(self._original).__new__(type(self._original))
        state = deepcopy(vars(self.instance))
        set_state(copy, rebuilt(state, _in_another_order) if elsewhere else state)
        result = encode_result(self._run(copy, step))
        return vars(copy), result

    def undo(self) -> None:
        """The original has failed in the middle of a step: give it the state from before."""
        if not self.catch_up():
            return  # nobody knows what that was
        now, before = vars(self._original), vars(self.instance)
        for name in now.keys() - before.keys():
            del now[name]
        for name, value in before.items():
            if name not in now or not _same(now[name], value):
                now[name], before[name] = self._copied(value, now.get(name))

    def undo_all(self) -> None:
        """As `undo`, where the state has other types, or one value in two places.

        `undo` compares what a snapshot would have, and does not see that.
        """
        set_state(self._original, deepcopy(vars(self.instance)))

    def _copied(self, value: object, spoilt: object) -> tuple[object, object]:
        """`value` for the original and for the twin."""
        try:
            return deepcopy(value), value
        except Exception:
            # All nodes do the same here. The failed command has hardly changed this very value.
            logger.exception("%r holds a %s, which cannot be copied", self._original, type(value).__name__)
            return value, spoilt


def _same(one: object, other: object) -> bool:
    """Whether a snapshot would show no difference.

    Two equal dicts may still differ in their order.
    """
    try:
        return encode(one) == encode(other)
    except (TypeError, ValueError, OverflowError, RecursionError):
        return False


def _in_another_order(kind: type, items: Any) -> Any:
    """The order of a set depends on the size of its table, which is larger here than usual."""
    if kind is not set:
        return kind(items)
    found = set(items)
    others = {((number,),) for number in range(100 + 10 * len(items))} - found
    found |= others
    for other in others:
        found.remove(other)  # `found -= others` would make the table smaller
    return found
