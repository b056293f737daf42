"""Reads the stack of another thread."""

from __future__ import annotations

import gc
import os
import sys
import threading
import traceback
from collections.abc import Container
from itertools import takewhile
from types import CodeType, FrameType
from typing import Final

Stack = list[tuple[FrameType, int]]
"""Frames and their current lines, the innermost first."""
_PLACES_MAX: Final = 8
_READING: Final = threading.RLock()
"""Keeps one thread from resuming the collection of garbage while another reads a stack."""


def stack_of(thread: int) -> Stack:
    """The stack is empty if the thread has ended."""
    # Python 3.11 may collect garbage whenever it creates a frame object, and a finalizer lets other
    # threads run. That deadlocks in `_current_frames`, and makes `f_back` follow a freed frame.
    with _READING:
        must_pause = gc.isenabled()
        gc.disable()
        try:
            innermost = sys._current_frames().get(thread)
            return [*traceback.walk_stack(innermost)] if innermost is not None else []
        finally:
            if must_pause:
                gc.enable()


def called_by(callers: Container[CodeType], stack: Stack) -> Stack:
    """The part of `stack` inside the innermost of `callers`; empty if none of them is running."""
    inner = [*takewhile(lambda each: each[0].f_code not in callers, stack)]
    return inner if len(inner) < len(stack) else []


def package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def is_of_application(package: str) -> bool:
    return package != "replog" and package not in sys.stdlib_module_names


def of_application(stack: Stack) -> Stack:
    """The frames that belong neither to replog nor to the standard library."""
    return [each for each in stack if is_of_application(package_of(each[0]))]


def places(stack: Stack) -> str:
    """Describe the innermost frames. Clients may see the text, so it has no directories."""
    return ", called from ".join(
        f"{frame.f_code.co_qualname} ({os.path.basename(frame.f_code.co_filename)}:{line})"
        for frame, line in stack[:_PLACES_MAX]
    )
