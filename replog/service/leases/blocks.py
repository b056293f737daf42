"""`Blocks`: state for a context manager that several tasks or threads use concurrently."""

from __future__ import annotations

import asyncio
import threading
from typing import Generic, TypeVar

_T = TypeVar("_T")


def is_running(user: object) -> bool:
    """Whether a task or a thread has not finished."""
    if isinstance(user, threading.Thread):
        return user.is_alive()
    return isinstance(user, asyncio.Future) and not user.done()


class Blocks(Generic[_T]):
    """A stack of acquired resources per user, which is a task or a thread."""

    def __init__(self) -> None:
        self._by_user: dict[object, list[_T]] = {}

    def enter(self, user: object, taken: _T) -> None:
        self._by_user.setdefault(user, []).append(taken)

    def innermost(self, user: object) -> _T | None:
        return self._by_user[user][-1] if user in self._by_user else None

    def leave(self, user: object) -> _T:
        """Pop the resource that `user` acquired last.

        A block may be exited by a user that did not enter it, as test fixtures do. That pops from
        the stack of the only user that has finished, or else of the only one.
        """
        if not self._by_user:
            raise RuntimeError("this is the end of a `with` block that was never entered")
        if user not in self._by_user:
            user, *others = [each for each in self._by_user if not is_running(each)] or self._by_user
            if others:
                raise RuntimeError(
                    "this task or thread has not entered the `with` block, and several others have. Enter and exit"
                    " it in one task, with `timeout=` instead of `wait_for`, or create one object per block"
                )
        taken = self._by_user[user].pop()
        if not self._by_user[user]:
            del self._by_user[user]
        return taken
