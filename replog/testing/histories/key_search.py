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
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Final

from replog.testing.histories.history import KeyResult, Operation, Verdict, freeze
from replog.testing.histories.models import Model

_UNIT_BITS: Final = 2_048
"""A cached configuration costs one more unit of the budget per this many bits."""
_STEPS_MAX: Final = 1_000_000
"""Steps of the model that are remembered: about 100 MB."""
_NOT_TRIED: Final = -2


@dataclass(slots=True)
class _Frame:
    """One choice of the search: the configuration it was made in, and what may come next."""

    parent: _Frame | None
    state: int
    first: int = 0
    """The first completed operation that is not done."""
    done: int = 0
    """Which completed operations from `first` on are done, as bits.

    So a configuration grows with the number of clients, not with the length of the history.
    """
    unknown: int = 0
    """Which operations of unknown outcome are done, as bits."""
    length: int = 0
    """How many operations are done."""
    hidden: bool = False
    """Whether an operation of unknown outcome was done last, and nothing has seen it yet.

    The next operation must see it, or it was done for nothing.
    """
    added: list[int] = field(default_factory=list)
    """The operations that were done since `parent`, in order."""
    candidates: list[tuple[int, int]] = field(default_factory=list)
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
        self._tried: dict[int, int | list[int]] = {}
        """The sets of unknown operations that each configuration was tried with.

        This is what takes the memory, so a single set is stored without a list.
        """
        self._tried_hidden: set[tuple[int, int]] = set()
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

    def _do(self, frame: _Frame, position: int) -> None:
        if self._must[position]:
            frame.done |= 1 << self._number_among[position] - frame.first
        else:
            frame.unknown |= 1 << self._number_among[position]
        frame.added.append(position)
        frame.length += 1
        following, previous = self._next, self._previous
        for event in (self._calls[position], self._responses[position]):
            if event:
                before, after = previous[event], following[event]
                following[before], previous[after] = after, before

    def _undo(self, position: int) -> None:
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

    def _enter(self, frame: _Frame) -> int:
        """Do what fits and changes nothing, then list what else may come next.

        Returns the event that the search cannot pass without doing something: a response, or the
        end.
        """
        following, must, pure = self._next, self._must, self._pure
        operation_of, is_call = self._operation_of, self._is_call
        completed: list[tuple[int, int, int]] = []
        uncertain: dict[int, tuple[int, int]] = {}
        event: int = following[0]
        while is_call[event]:
            position = operation_of[event]
            after = self._step(frame.state, position)
            if after >= 0:
                if pure[position]:
                    event, frame.hidden = self._previous[event], False
                    self._do(frame, position)
                elif must[position]:
                    completed.append((self._responses[position], position, after))
                elif after != frame.state:
                    uncertain.setdefault(self._class[position], (position, after))
            event = following[event]
        if frame.done & 1:
            in_a_row = (~frame.done & frame.done + 1).bit_length() - 1
            frame.first, frame.done = frame.first + in_a_row, frame.done >> in_a_row
        if frame.hidden:
            blind = self._blind
            completed = [one for one in completed if not blind[one[1]]]
            uncertain = {number: one for number, one in uncertain.items() if not blind[one[0]]}
        completed.sort(reverse=True)
        frame.candidates = [*uncertain.values(), *((position, after) for _, position, after in completed)]
        return event

    def _is_new(self, frame: _Frame) -> bool:
        """Remember a configuration, unless one that was tried subsumes it."""
        unknown, configuration = frame.unknown, frame.done << 64 | frame.first << 32 | frame.state
        stored = self._tried.get(configuration, ())
        tried = (stored,) if isinstance(stored, int) else stored
        for fewer in tried:
            if not fewer & ~unknown:
                return False
        if frame.hidden:
            # It can do less than others, so it subsumes none. But it need not be tried twice.
            is_new = (configuration, unknown) not in self._tried_hidden
            self._tried_hidden.add((configuration, unknown))
            return is_new
        kept = [more for more in tried if unknown & ~more]
        self._tried[configuration] = [*kept, unknown] if kept else unknown
        return True

    def run(self) -> KeyResult:
        frame = best = _Frame(None, self._number(self._model.initial()))
        visited, furthest, states = 1, -1, set[int]()
        while (event := self._enter(frame)) != self._end:
            if event > furthest:
                furthest, best, states = event, frame, {frame.state}
            elif event == furthest:
                best = frame if frame.length > best.length else best
                states.add(frame.state)
            if not self._is_new(frame):
                frame.candidates.clear()
            while not frame.candidates:
                if frame.parent is None:
                    return self._result(Verdict.NOT_LINEARIZABLE, best, visited, self._operation_of[furthest], states)
                for position in reversed(frame.added):
                    self._undo(position)
                frame = frame.parent
            if self._spent + visited >= self._budget:
                return self._result(Verdict.UNDECIDED, best, visited)
            visited += 1
            position, after = frame.candidates.pop()
            must = self._must[position]
            frame = _Frame(frame, after, frame.first, frame.done, frame.unknown, frame.length, not must)
            if must or not self._lenient:
                self._do(frame, position)
            self._spent += (frame.done.bit_length() + frame.unknown.bit_length()) // _UNIT_BITS
        return self._result(Verdict.LINEARIZABLE, frame, visited)

    def _result(
        self, verdict: Verdict, end: _Frame | None, visited: int, blocked: int | None = None, states: Iterable[int] = ()
    ) -> KeyResult:
        backwards: list[int] = []
        while end is not None:
            backwards += reversed(end.added)
            end = end.parent
        shown = tuple(sorted(self._model.show(self._states[state]) for state in states))
        return KeyResult(
            key=self._key,
            verdict=verdict,
            operations=self._operations,
            order=tuple(reversed(backwards)),
            blocked=blocked,
            states=shown[:8],
            configurations=visited,
        )


def _numbers_by_outcome(must: Sequence[bool]) -> list[int]:
    """The number of each operation among the completed ones, or among those of unknown outcome."""
    counters = {True: count(), False: count()}
    return [next(counters[one]) for one in must]


def _classes(operations: Sequence[Operation]) -> list[int]:
    """A number for each operation. Equal requests have the same number."""
    numbers: dict[Any, int] = {}
    return [numbers.setdefault((operation.kind, freeze(operation.args)), len(numbers)) for operation in operations]
