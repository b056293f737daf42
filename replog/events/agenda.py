"""Names that need attention once retention has removed a certain position."""

from __future__ import annotations

from heapq import heappop, heappush


class Agenda:
    """A name may come up too early, but never too late. It is not replicated state."""

    def __init__(self) -> None:
        self._positions: dict[str, int] = {}
        self._heap: list[tuple[int, str]] = []

    def add(self, name: str, position: int) -> None:
        """A name that has an earlier position keeps that."""
        if name not in self._positions or position < self._positions[name]:
            self._positions[name] = position
            heappush(self._heap, (position, name))

    def pop_before(self, end: int) -> list[str]:
        names = []
        while self._heap and self._heap[0][0] < end:
            position, name = heappop(self._heap)
            if self._positions.get(name) == position:
                del self._positions[name]
                names.append(name)
        return names
