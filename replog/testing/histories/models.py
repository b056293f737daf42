"""Sequential models: the responses of a correct single copy.

A model is a pure function of a state and an operation. The search caches states, so they must be
hashable.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Any, Final, Protocol

from replog.testing.histories.history import HistoryMalformed, Operation, freeze


class Model(Protocol):
    """What `replog.testing.histories.linearizability.check` needs to know about a kind of store.

    `is_pure`, `is_blind` and `without_influence` only shorten the search: False or empty is safe.
    """

    name: str

    def initial(self) -> Hashable:
        """The state of a key before its first operation."""

    def step(self, state: Any, operation: Operation) -> tuple[bool, Hashable]:
        """Apply `operation` to `state`, and return (whether its response matches, the new state).

        If the outcome is unknown, any response matches.
        """

    def is_pure(self, operation: Operation) -> bool:
        """Whether the response of `operation` implies that it changed nothing."""

    def is_blind(self, operation: Operation) -> bool:
        """Whether the response and new state are independent of the old state, as for a put."""

    def show(self, state: Any) -> str:
        """A human-readable form of the state."""

    def without_influence(self, operations: Sequence[Operation]) -> frozenset[int]:
        """Positions of operations of unknown outcome that cannot explain any response."""


class RegisterModel:
    """A key with a value: get, put, delete, cas (compare and set), append. The default model.

    The result of a put is not checked. The result of a delete is checked only if it is true or
    false: it then says whether the key was there. `missing` is what a get returns for a key that is
    not there: null, or the empty text in some stores.
    """

    _READS: Final = frozenset({"get", "read"})
    _WRITES: Final = frozenset({"put", "write", "set"})

    def __init__(self, missing: Any = None, name: str = "register") -> None:
        self._missing: Hashable = freeze(missing)
        self.name = name

    def initial(self) -> Hashable:
        return self._missing

    def step(self, state: Any, operation: Operation) -> tuple[bool, Hashable]:
        kind, known = operation.kind, operation.outcome == "ok"
        if kind in self._READS:
            return (not known or freeze(operation.result) == state), state
        if kind in self._WRITES:
            return True, freeze(_argument(operation, 0))
        if kind == "cas":
            matches = freeze(_argument(operation, 0)) == state
            after = freeze(_argument(operation, 1)) if matches else state
            return (not known or matches == _as_bool(operation)), after
        if kind == "delete":
            existed = state != self._missing
            answered = operation.result if known and isinstance(operation.result, bool) else existed
            return existed == answered, self._missing
        if kind == "append":
            before = state if isinstance(state, str) else ""
            return True, before + str(_argument(operation, 0))
        raise HistoryMalformed(
            f"client {operation.client}, start {operation.start}: kind {kind!r} is not in the register model"
        )

    def is_pure(self, operation: Operation) -> bool:
        return operation.kind in self._READS or (operation.kind in ("cas", "delete") and operation.result is False)

    def is_blind(self, operation: Operation) -> bool:
        return operation.kind in self._WRITES or (operation.kind == "delete" and not isinstance(operation.result, bool))

    def show(self, state: Any) -> str:
        return "absent" if state is None else repr(_thaw(state))

    def without_influence(self, operations: Sequence[Operation]) -> frozenset[int]:
        """An unknown get explains nothing. An unknown put does only if something can have seen it.

        That is a get or a cas with its value. A cas that failed, a delete that said whether the key
        was there, and an append can have seen any put.
        """
        unknown = [position for position, operation in enumerate(operations) if operation.outcome == "unknown"]
        if not unknown:
            return frozenset()
        reads = {position for position in unknown if operations[position].kind in self._READS}
        seen: set[Any] = set()
        for operation in operations:
            kind, known = operation.kind, operation.outcome == "ok"
            if kind in self._READS and known:
                seen.add(freeze(operation.result))
            elif kind == "cas":
                seen.add(freeze(_argument(operation, 0)))
                if known and not _as_bool(operation):
                    return frozenset(reads)
            elif kind == "append" or (kind == "delete" and isinstance(operation.result, bool)):
                return frozenset(reads)
        unseen = {
            position
            for position in unknown
            if operations[position].kind in self._WRITES and freeze(_argument(operations[position], 0)) not in seen
        }
        if self._missing not in seen:
            unseen |= {position for position in unknown if operations[position].kind == "delete"}
        return frozenset(reads | unseen)


def _argument(operation: Operation, position: int) -> Any:
    if position < len(operation.args):
        return operation.args[position]
    raise HistoryMalformed(
        f"client {operation.client}, start {operation.start}: {operation.kind} has {len(operation.args)} arguments,"
        f" needs {position + 1}"
    )


def _as_bool(operation: Operation) -> bool:
    """Whether a cas succeeded. One that completed without a result did."""
    return operation.result is not False


def _thaw(state: Any) -> Any:
    if isinstance(state, tuple) and state:
        if state[0] == "bool":
            return state[1]
        if state[0] == "list":
            return [_thaw(item) for item in state[1:]]
        if state[0] == "dict":
            return {key: _thaw(item) for key, item in state[1:]}
    return state


MODELS: Final[dict[str, Model]] = {"register": RegisterModel(), "register-empty": RegisterModel("", "register-empty")}
"""Models by the name that ``replog.testing check --model`` takes."""
