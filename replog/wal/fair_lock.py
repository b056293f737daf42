"""A starvation-free mutex that costs two list operations when uncontended.

`threading.Lock` would be a large part of an append's cost. This lock is a list with one token:
`list.pop` is atomic and fails on an empty list, and the thread with the token holds the lock.

Threads that find the list empty queue up, and only the head of the queue waits for the token. The
token is handed directly to the head. Otherwise the releasing thread, which is still running, would
reacquire it repeatedly before the head woke up. Until a new head exists, a running thread can take
the lock many times without a thread switch.

No wake-up is lost:

1. The head increments `waiters`, then tries once more to take the token.
2. If that fails, the holder will return the token and then read `waiters`, so it sees the head.
3. The holder retakes the token before waking the head, so only one thread hands it over.
"""

from __future__ import annotations

from threading import Lock
from types import TracebackType
from typing import Final

from replog.wal.sync import Era


class FairLock:
    """Use `with lock:`, or inline the two halves on a hot path.

    `era = tokens.pop()` acquires the lock; on `IndexError`, call `acquire`. `tokens.append(era)`
    releases it; then call `wake` if there are `waiters`.

    A `KeyboardInterrupt` can arrive only after the pop has taken the token. So any exception other
    than `IndexError` means that the lock is held and must be released.
    """

    __slots__ = ("_head", "_line", "era", "tokens", "waiters")

    def __init__(self) -> None:
        self.era = Era()
        """The token's value. Changed only by the holder."""
        self.tokens: Final = [self.era]
        """Holds the era while the lock is free, and nothing while it is held."""
        self._line = Lock()
        """Held by the head of the queue; the other waiters block on it."""
        self._head: Final[list[Lock]] = []
        """The lock that the head sleeps on."""
        self.waiters = 0
        """The number of waiters, plus one after `add_duty`. If 0, a release needs no follow-up."""

    def acquire(self) -> Era:
        """Wait for the lock; returns the era."""
        self.__enter__()
        return self.era

    def release(self) -> None:
        assert not self.tokens
        self.tokens.append(self.era)
        if self.waiters:
            self.wake()

    def add_duty(self) -> None:
        """Keep `waiters` above 0 permanently, so that the hot path always runs its follow-up."""
        with self._line:
            self.waiters += 1

    def wake(self) -> None:
        """Hand the lock to the head of the queue. If another thread holds it, that one will."""
        while self._head and self._try():
            try:
                gate = self._head.pop()
            except IndexError:  # the head was interrupted and left; there may be a new one
                self.tokens.append(self.era)
                continue
            gate.release()
            return

    def _try(self) -> bool:
        try:
            self.tokens.pop()
        except IndexError:
            return False
        except BaseException:
            self.tokens.append(self.era)
            raise
        return True

    def _wait(self) -> None:
        gate = Lock()
        gate.acquire()
        with self._line:
            self.waiters += 1
            self._head.append(gate)
            try:
                if self._try():
                    self._head.clear()
                else:
                    gate.acquire()
            except BaseException:  # interrupted
                try:
                    self._head.pop()
                except IndexError:
                    self.release()  # the lock was already handed over
                raise
            finally:
                self.waiters -= 1

    def __enter__(self) -> None:
        try:
            self.tokens.pop()
        except IndexError:
            self._wait()
        except BaseException:
            self.release()
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.tokens.append(self.era)
        if self.waiters:
            self.wake()
