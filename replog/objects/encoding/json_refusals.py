"""The errors for JSON that describes no value, and the limits on what reading JSON may cost."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, TypeVar

from replog.objects.validation_errors import is_validation_error
from replog.text.escaping import readable

_T = TypeVar("_T")
_EQUAL_HASHES_MAX: Final = 256
_EXPONENT_MAX: Final = 4300
"""Python converts no integer with more digits to text."""
_EXPONENT: Final = re.compile(r"[eE][-+]?([\d_]+)")


class NotJson(Exception):
    """The JSON does not describe a value of the declared type. `path` leads to the wrong part."""

    def __init__(self, problem: str, path: str = "") -> None:
        super().__init__(problem)
        self.problem, self.path = problem, path


class Undecided(NotJson):
    """The JSON may fit its type, so a union must not fall back on another member."""


class Ambiguous(Undecided):
    """The JSON fits several members of a union."""


def located(error: Exception, step: str) -> NotJson:
    """Return any failure, such as a validator's, as `NotJson` with `step` before its path."""
    if isinstance(error, NotJson):
        return type(error)(error.problem, step + error.path)
    if isinstance(error, RecursionError):
        return Undecided("the value is nested too deeply", step)
    if not is_validation_error(type(error)):
        return NotJson(readable(error) or type(error).__name__, step)
    problem, path = next(validation_problems(error))
    return NotJson(problem, step + path)


@contextmanager
def within(step: str) -> Iterator[None]:
    """Raise any failure as `located` returns it."""
    try:
        yield
    except Exception as error:  # noqa: BLE001 - the application's constructors may raise anything
        raise located(error, step) from None


def validation_problems(error: Any) -> Iterator[tuple[str, str]]:
    """Yield each message of pydantic's error with its path, less the tags of `json_pydantic`."""
    for each in error.errors(include_url=False, include_context=False, include_input=False):
        steps = (f"[{step}]" if type(step) is int else f".{step:.80}" for step in each["loc"])
        yield each["msg"], "".join(step for step in steps if not step.startswith(".\0"))


class Collisions:
    """Refuses values that were chosen to have one hash: a set of them takes quadratic time.

    Python randomizes the hashes of strings, but not those of numbers, UUIDs and their tuples.
    """

    def __init__(self) -> None:
        self._by_hash: dict[int, list[Any]] = {}

    def add(self, value: _T) -> _T:
        try:
            values = self._by_hash.setdefault(hash(value), [])
        except TypeError:  # the set or dict reports it
            return value
        if value not in values:
            values.append(value)
            if len(values) > _EQUAL_HASHES_MAX:
                raise Undecided(f"more than {_EQUAL_HASHES_MAX} different keys or items have the same hash")
        return value


def check_hashes(values: Sequence[Any]) -> None:
    """Apply `Collisions` to the items of a set, or the keys of a dict."""
    if len(values) > _EQUAL_HASHES_MAX and max(Counter(map(hash, values)).values()) > _EQUAL_HASHES_MAX:
        collisions = Collisions()
        for each in values:
            collisions.add(each)


def check_fraction(source: object) -> None:
    """Refuse a number such as 1e999999999, of which `Fraction` would compute all digits."""
    found = _EXPONENT.search(str(source))
    if found and float(found[1].replace("_", "") or 0) > _EXPONENT_MAX:
        raise Undecided(f"the exponent of a fraction may be at most {_EXPONENT_MAX}")
