"""Distinguishes Ctrl-C from a `KeyboardInterrupt` raised by application code.

Any exception that a command raises is its result, but Ctrl-C must stop the process. The traceback
tells them apart. Signals are delivered only to the main thread, where either a Python handler (such
as that of `asyncio.run`) raised the exception and appears in the traceback, or the interpreter
raised it at an instruction other than `raise`.
"""

from __future__ import annotations

import signal
import threading
from opcode import opmap
from typing import Final

_RAISE: Final = opmap["RAISE_VARARGS"]


def reraise_if_interrupt(error: BaseException) -> None:
    """Re-raise `error` if it was caused by SIGINT."""
    if isinstance(error, KeyboardInterrupt) and _is_from_signal(error):
        raise error


def _is_from_signal(error: KeyboardInterrupt) -> bool:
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
