"""Lets pydantic take the lists of a working copy.

Its validators are compiled code that reads a list without calling its methods. After
`order = Order(lines=self.cart)`, the order would have the stored lines of the cart, and a change to
one would bypass the transaction. So a node wraps the functions that validate. In a call, a wrapper
first has each list among its arguments hand out all of its items.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterable
from functools import wraps
from typing import Any, Final

from replog.objects.copying import IMMUTABLE
from replog.objects.encoding.survey import DEPTH_MAX
from replog.objects.replicated import step

_MARK: Final = "_replog_hands_out"


def wrap_validation(classes: Iterable[type]) -> None:
    """Wrap pydantic's functions, if the program uses it. `classes` are those of the objects."""
    if (pydantic := sys.modules.get("pydantic")) is None or not hasattr(pydantic, "TypeAdapter"):
        return
    places = [(pydantic.BaseModel, name) for name in ("__init__", "__setattr__", "model_validate")]
    places += [(pydantic.RootModel, "__init__"), (pydantic.TypeAdapter, "validate_python")]
    places += [(cls, "__init__") for cls in classes if "__is_pydantic_dataclass__" in vars(cls)]
    for cls, name in places:
        member = vars(cls)[name]
        if not hasattr(function := getattr(member, "__func__", member), _MARK):
            setattr(cls, name, _wrapper(function) if member is function else classmethod(_wrapper(function)))


def _wrapper(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def validate(*args: Any, **kwargs: Any) -> Any:
        if step.workspace is not None:
            _hand_out([*args, *kwargs.values()], 0)
        return function(*args, **kwargs)

    setattr(validate, _MARK, True)
    return validate


def _hand_out(values: Iterable[Any], depth: int) -> None:
    for value in values:
        if type(value) not in IMMUTABLE and isinstance(value, list | tuple | deque | dict) and depth < DEPTH_MAX:
            _hand_out(value.values() if isinstance(value, dict) else value, depth + 1)
