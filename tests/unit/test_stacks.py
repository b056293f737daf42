"""Reading the stack of another thread."""

import gc
import sys
import threading

from replog.system.stacks import stack_of


def test_no_garbage_is_collected_while_the_frames_are_read():
    """A finalizer could let that thread run, and Python 3.11 would then follow a freed frame."""
    is_deep, is_done, collected_in = threading.Event(), threading.Event(), []

    def descend(depth):
        if depth:
            return descend(depth - 1)
        is_deep.set()
        return is_done.wait()

    def note(*_):
        collected_in.append(sys._getframe(1).f_code.co_name)

    (thread := threading.Thread(target=descend, args=(50,))).start()
    is_deep.wait()
    thresholds = gc.get_threshold()
    gc.callbacks.append(note)
    gc.set_threshold(1)
    try:
        stack = stack_of(thread.ident)
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(note)
        is_done.set()
        thread.join()

    assert [frame.f_code.co_name for frame, _ in stack].count("descend") == 51
    assert ("walk_stack" in collected_in, gc.isenabled()) == (False, True)
