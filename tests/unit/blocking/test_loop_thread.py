"""Calls into a `LoopThread` from several event loops."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from replog.blocking.loop_thread import LoopThread


def test_two_loops_may_make_their_first_calls_concurrently(monkeypatch) -> None:
    thread = LoopThread("test", lambda: asyncio.sleep(0), RuntimeError)
    thread.start()

    def call():
        return thread.arun(lambda: asyncio.sleep(0, "done"))

    def switch_threads() -> bool:
        monkeypatch.undo()
        assert other.submit(asyncio.run, call()).result() == "done"
        return False

    with closing(thread), ThreadPoolExecutor(1) as other, closing(asyncio.new_event_loop()) as earlier:
        earlier.run_until_complete(call())
        monkeypatch.setattr(earlier, "is_closed", switch_threads)  # a first call prunes closed loops

        with closing(asyncio.new_event_loop()) as loop:
            assert loop.run_until_complete(call()) == "done"
