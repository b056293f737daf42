"""The former signature ``StateMachine.apply_batch(first_index, term, payloads)``."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, TypeVar

from replog.deprecated.aliases import warn

_Class = TypeVar("_Class", bound=type[Any])
_ADVICE: Final = "use apply_batch(first_index, term, time, payloads)"
_time: ContextVar[int | None] = ContextVar("batch time", default=None)
"""The time of the batch that an old override is applying, for its call of `super().apply_batch`."""


def of_state_machine(cls: _Class) -> _Class:
    """Class decorator: let callers use the former signature, and subclasses override it."""
    current = cls.apply_batch

    @functools.wraps(current)
    def apply_batch(self: object, /, *args: Any, **kwargs: Any) -> Any:
        if len(args) + len(kwargs) != 3 or "time" in kwargs:
            return current(self, *args, **kwargs)
        time = _time.get()
        if time is None:
            warn("apply_batch(first_index, term, payloads)", _ADVICE)
        named = dict(zip(("first_index", "term", "payloads"), args, strict=False))
        return current(self, **named, **kwargs, time=time or 0)

    def init_subclass(subclass: type[Any], /, **kwargs: Any) -> None:
        super(cls, subclass).__init_subclass__(**kwargs)  # type: ignore[arg-type]
        if _lacks_time(subclass.apply_batch):
            warn(f"{subclass.__name__}.apply_batch(first_index, term, payloads)", _ADVICE)
            subclass.apply_batch = _adapted(subclass.apply_batch)

    cls.apply_batch = apply_batch
    cls.__init_subclass__ = classmethod(init_subclass)  # type: ignore[assignment]
    return cls


def _lacks_time(method: object) -> bool:
    if not inspect.isfunction(method):
        return False
    parameters = list(inspect.signature(method).parameters.values())[1:]
    positional = [each for each in parameters if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD)]
    if len(positional) < 3 or positional[2].name == "time":
        return False
    is_open_ended = any(each.kind is each.VAR_POSITIONAL for each in parameters)
    return all(each.default is not each.empty for each in positional[3:]) and not is_open_ended


def _adapted(old: Callable[..., Any]) -> Callable[..., Any]:
    """`old` under the current signature. Calls with the former one still work."""

    @functools.wraps(old)
    def apply_batch(self: object, /, *args: Any, **kwargs: Any) -> Any:
        if "time" in kwargs:
            time = kwargs.pop("time")
        elif len(args) >= 3 and isinstance(args[2], int):
            time, args = args[2], args[:2] + args[3:]
        else:
            time = _time.get() or 0
        token = _time.set(time)
        try:
            return old(self, *args, **kwargs)
        finally:
            _time.reset(token)

    del apply_batch.__wrapped__  # or a subclass that inherits it would be adapted again
    return apply_batch
