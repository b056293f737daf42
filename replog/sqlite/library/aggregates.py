"""Django's aggregates. Like those of SQLite, they skip NULL and need constant memory."""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from fractions import Fraction
from functools import partial
from typing import Any, Final

_ROOT_BITS: Final = 128
"""The extra precision of a square root, so that only its conversion to a float rounds."""


class _Spread:
    """The variance or its root. The sums are exact, so the order of the rows does not matter."""

    def __init__(self, *, is_sample: bool, is_root: bool) -> None:
        self._is_sample, self._is_root = is_sample, is_root
        self._count = 0
        self._sum = self._squares = 0
        self._scale = 1
        """The sums are of the values times this power of two, which makes each an integer."""

    def step(self, value: float | None) -> None:
        if value is not None:
            numerator, denominator = (value if isinstance(value, int) else float(value)).as_integer_ratio()
            if denominator > self._scale:
                factor, self._scale = denominator // self._scale, denominator
                self._sum *= factor
                self._squares *= factor * factor
            scaled = numerator * (self._scale // denominator)
            self._count += 1
            self._sum += scaled
            self._squares += scaled * scaled

    def finalize(self) -> float | None:
        if (degrees_of_freedom := self._count - self._is_sample) < 1:
            return None
        variance = Fraction(self._count * self._squares - self._sum**2, self._count * degrees_of_freedom)
        variance /= self._scale**2
        if not self._is_root:
            return float(variance)
        numerator, denominator = variance.as_integer_ratio()
        return math.isqrt(numerator * denominator << 2 * _ROOT_BITS) / (denominator << _ROOT_BITS)


class _Fold:
    def __init__(self, combine: Callable[[Any, Any], object]) -> None:
        self._combine = combine
        self._result: object = None

    def step(self, value: object) -> None:
        if value is not None:
            self._result = value if self._result is None else self._combine(self._result, value)

    def finalize(self) -> object:
        return self._result


AGGREGATES: Final[dict[str, Callable[[], Any]]] = {
    "var_pop": partial(_Spread, is_sample=False, is_root=False),
    "var_samp": partial(_Spread, is_sample=True, is_root=False),
    "stddev_pop": partial(_Spread, is_sample=False, is_root=True),
    "stddev_samp": partial(_Spread, is_sample=True, is_root=True),
    "any_value": partial(_Fold, lambda first, _: first),
    "bit_and": partial(_Fold, operator.and_),
    "bit_or": partial(_Fold, operator.or_),
    "bit_xor": partial(_Fold, operator.xor),
}
