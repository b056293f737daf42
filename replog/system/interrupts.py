"""Ctrl-C, told apart from a `KeyboardInterrupt` that code of the application raises by itself.

Whatever a command raises is its result, the same on every node. But a person who presses Ctrl-C
wants the program to end. Python has one exception for both, so this asks where it was raised.
Signals reach the main thread alone. There, either a handler written in Python has raised it, as
that of `asyncio.run`, and is among its frames. Or Python itself did so, between two instructions of
which none is a ``raise``.
"""

from __future__ import annotations

import signal
import threading
from opcode import opmap
from typing import Final

_RAISE: Final = opmap["RAISE_VARARGS"]


def pass_on_ctrl_c(error: BaseException) -> None:
    """Raise `error` again if a person's Ctrl-C has raised it."""
    if isinstance(error, KeyboardInterrupt) and _is_from_a_person(error):
        raise error


def _is_from_a_person(error: KeyboardInterrupt) -> bool:
    trace = error.__traceback__
    if trace is None or threading.current_thread() is not threading.main_thread():
        return False
    handler = signal.getsignal(signal.SIGINT)
    code = getattr(getattr(handler, "func", handler), "__code__", None)  # that of `asyncio.run` is a `partial`
    while trace.tb_next is not None and trace.tb_frame.f_code is not code:
        trace = trace.tb_next
    frame = trace.tb_frame
    if handler is signal.default_int_handler:
        return frame.f_code.co_code[trace.tb_lasti] != _RAISE
    return frame.f_code is code
