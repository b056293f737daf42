"""`Blocks`: state for a context manager that several tasks or threads use concurrently."""

from __future__ import annotations

from typing import Generic, TypeVar

_T = TypeVar("_T")


class Blocks(Generic[_T]):
    """A stack of acquired resources per user, which is a task or a thread."""

    def __init__(self) -> None:
        self._by_user: dict[object, list[_T]] = {}

    def enter(self, user: object, taken: _T) -> None:
        self._by_user.setdefault(user, []).append(taken)

    def leave(self, user: object) -> _T:
        """Pop the resource that `user` acquired last.

        A block may be exited by a user that did not enter it, as test fixtures do. That pops from
        the stack of the earliest user.
        """
        if not self._by_user:
            raise RuntimeError("this is the end of a `with` block that nobody has entered")
        if user not in self._by_user:
            user = next(iter(self._by_user))
        taken = self._by_user[user].pop()
        if not self._by_user[user]:
            del self._by_user[user]
        return taken
