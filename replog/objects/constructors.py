"""Refuses a replicated class whose `__init__` has called `replog.now` or one of its siblings.

Each node constructs its objects at each start, before it has read the log. So the constructor gets
a local value, and a state that stores it differs between the nodes.
"""

from __future__ import annotations

import sys
from types import FrameType
from typing import Final

from replog.errors import WrongClass
from replog.objects.replicated import Replicated

_KEY: Final = "local values"


def note_local_value() -> None:
    """Record the use of a local time or random value, if an object is being constructed."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        code = frame.f_code
        if code.co_name == "__init__" and code.co_argcount:
            instance = frame.f_locals.get(code.co_varnames[0])
            if isinstance(instance, Replicated):
                type(instance)._replog_known.setdefault(_KEY, f"{code.co_filename}, line {frame.f_lineno}")
                return
        frame = frame.f_back


def check_constructor(name: str, instance: Replicated) -> None:
    """Raise `WrongClass` if the constructor of the object `name` has used a local value."""
    cls = type(instance)
    if place := cls._replog_known.get(_KEY):
        raise WrongClass(
            f"{cls.__name__}.__init__ uses replog.now(), replog.uuid4() or replog.random() ({place}), which give a"
            f" local value there, so the state of {name} would differ between the nodes and after a restart. Start"
            " with None, and set the value in a command or a migration"
        )
