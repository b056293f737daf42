"""Notices that `__init__` of a replicated class has called `replog.now` or one of its siblings.

Each node constructs its objects at each start, before it has read the log. So the constructor gets
a local value, and a state that stores it differs between the nodes.
"""

from __future__ import annotations

import dis
import sys
from collections.abc import Iterator
from types import CodeType, FrameType
from typing import Final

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
                type(instance)._replog_known.setdefault(_KEY, {})[code, frame.f_lasti] = frame.f_lineno
                return
        frame = frame.f_back


def local_values(name: str, instance: Replicated) -> Iterator[tuple[str | None, str]]:
    """For each use by the object `name`: its attribute, if that is evident, and a message."""
    cls = type(instance)
    for (code, offset), line in list(cls._replog_known.get(_KEY, {}).items()):
        attribute = _assigned_attribute(code, offset)
        effect = f"{name}.{attribute} differs" if attribute else "a state that stores it differs"
        message = (
            f"{cls.__name__}.__init__ uses replog.now(), replog.uuid4() or replog.random() ({code.co_filename}, line"
            f" {line}), which give a local value there, so {effect} between the nodes and after a restart. Start with"
            " None, and set the value in a command or a migration"
        )
        yield attribute, message


def _assigned_attribute(code: CodeType, offset: int) -> str | None:
    """The attribute to which the statement that is running at `offset` assigns its value."""
    for step in dis.get_instructions(code):
        if step.offset > offset and step.opname.startswith(("STORE_", "POP_", "RETURN_")):
            return step.argval if step.opname == "STORE_ATTR" else None
    return None
