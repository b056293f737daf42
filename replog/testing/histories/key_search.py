"""The search on one key: Wing and Gong's, with remembered configurations.

The search (Wing and Gong 1993) does one operation after another on the model. The next one may be
any operation that was called before every other open one completed. Where no response fits, the
search goes back and tries another order. Four things keep it short:

1. **A configuration is tried once** (Lowe 2017). A configuration is what was done, and the state.
2. **Operations without effect are applied eagerly.** The response of a read, or of a cas that
   failed, says so. Such an operation is done as soon as it fits, and stays done: every order that
   works later also works with it here. (This is not so for a write of the value that is there
   already.)
3. **Fewer unknown operations are better.** An operation of unknown outcome *may* be done, at any
   time after its call. A configuration that used fewer of them can do all that one with more can,
   so it subsumes the other.
4. **No unknown operation is done for nothing.** Those that no response can show are left out. Of
   equal ones the earliest comes first. None is done right before a write, which would hide it.

The budget counts configurations. It bounds the memory as well: a configuration that is larger than
usual counts as several.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import count
from typing import Any, Final

from replog.testing.histories.history import KeyResult, Operation, Verdict, freeze
from replog.testing.histories.models import Model

_UNIT_BITS: Final = 2_048
"""A cached configuration costs one more unit of the budget per this many bits."""
_STEPS_MAX: Final = 1_000_000
"""Steps of the model that are remembered: about 100 MB."""
_NOT_TRIED: Final = -2


class _Frame:
    """One choice of the search: the configuration it was made in, and what may come next."""

    __slots__ = ("candidates", "done", "first", "hidden", "state", "unknown")

    def __init__(self, state: int, first: int, done: int, unknown: int, *, hidden: bool = False) -> None:
        self.state = state
        self.first = first
        """The first completed operation that is not done."""
        self.done = done
        """Which completed operations from `first` on are done, as bits.

        So a configuration grows with the number of clients, not with the length of the history.
        """
        self.unknown = unknown
        """Which operations of unknown outcome are done, as bits."""
        self.hidden = hidden
        """Whether an operation of unknown outcome was done last, and nothing has seen it yet.

        The next operation must see it, or it was done for nothing.
        """
        self.candidates: list[tuple[int, int]] = []
        """(operation, state after it). The best one is last."""


class KeySearch:
    """A search for an order that explains all responses of one key.

    States are numbered as they are met. Sets of operations are bits of an integer.

    `_next` and `_previous` link the events of all operations that are not done: their calls and
    responses, by time. Event 0 is the head. So taking an operation out and putting it back cost the
    same however long the history is (Lowe 2017, section 5).
    """

    def __init__(
        self, key: str, operations: tuple[Operation, ...], model: Model, budget: int, *, lenient: bool = False
    ) -> None:
        """`lenient`: an operation of unknown outcome may be done more than once.

        Then only "not linearizable" is a verdict on the history.
        """
        self._lenient = lenient
        self._key, self._operations, self._model, self._budget = key, operations, model, budget
        self._spent = 0
        """Of the budget, beside one for each configuration."""
        self._states: list[Any] = []
        self._state_numbers: dict[Any, int] = {}
        self._steps: dict[int, int] = {}
        self._must = [operation.outcome == "ok" for operation in operations]
        self._pure = [operation.outcome == "ok" and model.is_pure(operation) for operation in operations]
        self._blind = [model.is_blind(operation) for operation in operations]
        self._class = _classes(operations)
        self._number_among = _numbers_by_outcome(self._must)
        self._link()

    def _link(self) -> None:
        operations = self._operations
        events = [(operation.start, 0, position) for position, operation in enumerate(operations)]
        events += [
            (operation.end, 1, position) for position, operation in enumerate(operations) if operation.outcome == "ok"
        ]
        events.sort()
        self._calls, self._responses = [0] * len(operations), [0] * len(operations)
        self._operation_of, self._is_call = [-1] * (len(events) + 2), [False] * (len(events) + 2)
        for event, (_, is_response, position) in enumerate(events, 1):
            self._operation_of[event], self._is_call[event] = position, not is_response
            (self._responses if is_response else self._calls)[position] = event
        self._end = len(events) + 1
        self._next = [*range(1, len(events) + 2), 0]
        self._previous = [0, *range(len(events) + 1)]

    def _lift(self, position: int) -> None:
        following, previous = self._next, self._previous
        for event in (self._calls[position], self._responses[position]):
            if event:
                before, after = previous[event], following[event]
                following[before], previous[after] = after, before

    def _unlift(self, position: int) -> None:
        following, previous = self._next, self._previous
        for event in (self._responses[position], self._calls[position]):
            if event:
                following[previous[event]] = event
                previous[following[event]] = event

    def _number(self, state: Any) -> int:
        number = self._state_numbers.setdefault(state, len(self._states))
        if number == len(self._states):
            self._states.append(state)
            if isinstance(state, str):
                self._spent += 8 * len(state) // _UNIT_BITS  # a text that grows with each append
        return number

    def _step(self, state: int, position: int) -> int:
        """The number of the state after the operation, or -1 if its response does not fit."""
        slot = state * len(self._operations) + position
        after = self._steps.get(slot, _NOT_TRIED)
        if after == _NOT_TRIED:
            fits, reached = self._model.step(self._states[state], self._operations[position])
            after = self._number(reached) if fits else -1
            if len(self._steps) >= _STEPS_MAX:
                self._steps.clear()
            self._steps[slot] = after
        return after

    def _enter(self, frame: _Frame, path: list[int]) -> int:
        """Do what fits and changes nothing, then list what else may come next.

        Returns the event that the search cannot pass without doing something: a response, or the
        end.
        """
        following, must, pure = self._next, self._must, self._pure
        operation_of, is_call = self._operation_of, self._is_call
        frame_state, first, done = frame.state, frame.first, frame.done
        completed: list[tuple[int, int, int]] = []
        uncertain: dict[int, tuple[int, int]] = {}
        event: int = following[0]
        while is_call[event]:
            position = operation_of[event]
            after = self._step(frame_state, position)
            if pure[position]:
                if after >= 0:
                    before = self._previous[event]
                    self._lift(position)
                    path.append(position)
                    done |= 1 << self._number_among[position] - first
                    frame.hidden = False
                    event = following[before]
                    continue
            elif after >= 0:
                if must[position]:
                    completed.append((self._responses[position], position, after))
                elif after != frame_state:
                    uncertain.setdefault(self._class[position], (position, after))
            event = following[event]
        if done & 1:
            in_a_row = (~done & done + 1).bit_length() - 1
            frame.first, done = first + in_a_row, done >> in_a_row
        frame.done = done
        if frame.hidden:
            blind = self._blind
            completed = [one for one in completed if not blind[one[1]]]
            uncertain = {number: one for number, one in uncertain.items() if not blind[one[0]]}
        completed.sort(reverse=True)
        frame.candidates = [*uncertain.values(), *((position, after) for _, position, after in completed)]
        return event

    def run(self) -> KeyResult:
        path: list[int] = []
        frame = _Frame(self._number(self._model.initial()), 0, 0, 0)
        stack: list[tuple[_Frame, int]] = []
        tried_before: dict[int, int | list[int]] = {}
        """The sets of unknown operations that each configuration was tried with, mostly one.

        This is what takes the memory.
        """
        hidden_before: set[tuple[int, int]] = set()
        furthest, furthest_length, furthest_path, furthest_states = -1, 0, [], set[int]()
        is_kept = True
        """Whether `furthest_path` is a copy. It is made only when the path gets shorter."""
        event = self._enter(frame, path)
        stack.append((frame, 0))
        visited = 1
        while True:
            if event == self._end:
                return self._result(Verdict.LINEARIZABLE, path, visited)
            if event > furthest:
                furthest, furthest_length, furthest_states, is_kept = event, len(path), {frame.state}, False
            elif event == furthest:
                furthest_states.add(frame.state)
                if len(path) > furthest_length:
                    furthest_length, is_kept = len(path), False
            unknown, configuration = frame.unknown, frame.done << 64 | frame.first << 32 | frame.state
            tried = tried_before.get(configuration)
            if tried is not None and (
                not tried & ~unknown if type(tried) is int else any(not fewer & ~unknown for fewer in tried)  # type: ignore[union-attr]  # a list
            ):
                frame.candidates = []
            elif frame.hidden:
                # A hidden configuration can do less than others, so it does not subsume them. But
                # it need not be tried twice itself.
                frame.candidates = [] if (configuration, unknown) in hidden_before else frame.candidates
                hidden_before.add((configuration, unknown))
            else:
                tried_before[configuration] = unknown if tried is None else _add(tried, unknown)
            if not frame.candidates and not is_kept:
                furthest_path, is_kept = path[:furthest_length], True
            while not frame.candidates:
                _, length = stack.pop()
                while len(path) > length:
                    self._unlift(path.pop())
                if not stack:
                    blocked = self._operation_of[furthest]
                    return self._result(Verdict.NOT_LINEARIZABLE, furthest_path, visited, blocked, furthest_states)
                frame = stack[-1][0]
            if self._spent + visited >= self._budget:
                return self._result(Verdict.UNDECIDED, furthest_path if is_kept else path[:furthest_length], visited)
            visited += 1
            position, after = frame.candidates.pop()
            length = len(path)
            done, unknown, must = frame.done, frame.unknown, self._must[position]
            if must:
                done |= 1 << self._number_among[position] - frame.first
            elif not self._lenient:
                unknown |= 1 << self._number_among[position]
            if must or not self._lenient:
                self._lift(position)
                path.append(position)
            frame = _Frame(after, frame.first, done, unknown, hidden=not must)
            self._spent += (frame.done.bit_length() + frame.unknown.bit_length()) // _UNIT_BITS
            event = self._enter(frame, path)
            stack.append((frame, length))

    def _result(
        self, verdict: Verdict, path: list[int], visited: int, blocked: int | None = None, states: Iterable[int] = ()
    ) -> KeyResult:
        shown = tuple(sorted(self._model.show(self._states[state]) for state in states))
        return KeyResult(
            key=self._key,
            verdict=verdict,
            operations=self._operations,
            order=tuple(path),
            blocked=blocked,
            states=shown[:8],
            configurations=visited,
        )


def _add(tried: int | list[int], unknown: int) -> int | list[int]:
    """`tried` with the set `unknown`, and without the sets that contain it.

    A single set is stored without a list.
    """
    kept = [more for more in ([tried] if isinstance(tried, int) else tried) if unknown & ~more]
    return [*kept, unknown] if kept else unknown


def _numbers_by_outcome(must: Sequence[bool]) -> list[int]:
    """The number of each operation among the completed ones, or among those of unknown outcome."""
    counters = {True: count(), False: count()}
    return [next(counters[one]) for one in must]


def _classes(operations: Sequence[Operation]) -> list[int]:
    """A number for each operation. Equal requests have the same number."""
    numbers: dict[Any, int] = {}
    return [numbers.setdefault((operation.kind, freeze(operation.args)), len(numbers)) for operation in operations]
