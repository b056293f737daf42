"""Reads annotations and signatures without evaluating the names in them.

From Python 3.14 on, an annotation may name what is defined later, or only under `TYPE_CHECKING`.
The usual functions of `inspect` evaluate all annotations of their argument, and raise `NameError`.
"""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Final, ForwardRef, get_origin, get_type_hints

if sys.version_info >= (3, 14):
    import annotationlib

    def signature_of(function: Callable[..., Any]) -> inspect.Signature:
        return inspect.signature(function, annotation_format=annotationlib.Format.FORWARDREF)

    def annotations_of(cls: type) -> dict[str, Any]:
        """The annotations in the body of `cls`. Each may be a string, or contain a `ForwardRef`."""
        return annotationlib.get_annotations(cls, format=annotationlib.Format.FORWARDREF)

else:
    signature_of, annotations_of = inspect.signature, inspect.get_annotations

_CLASS_VARIABLE: Final = re.compile(r"""['"]?(\w+\.)*ClassVar\b""")


def is_class_variable(hint: Any) -> bool:
    """Whether `hint`, a value of `annotations_of`, is a `ClassVar`."""
    text = hint.__forward_arg__ if isinstance(hint, ForwardRef) else hint
    return bool(_CLASS_VARIABLE.match(text)) if isinstance(text, str) else ClassVar in (hint, get_origin(hint))


def type_parameters(owner: object) -> dict[str, Any]:
    """The names that `class Box[T]` or `def first[T]` declares, which no module has."""
    declared = vars(owner).get("__type_params__") if isinstance(owner, type) else getattr(owner, "__type_params__", ())
    return {each.__name__: each for each in declared} if isinstance(declared, tuple) else {}


def evaluate(annotations: dict[str, Any], outer: dict[str, Any], inner: Mapping[str, Any]) -> dict[str, Any]:
    """Evaluate `annotations` as those of a class. The names in `inner` hide those in `outer`."""
    holder = type("Annotations", (), {"__annotations__": annotations})
    return get_type_hints(holder, outer, dict(inner), include_extras=True)
