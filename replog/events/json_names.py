"""Finds a name that a JSON request gives twice, of which msgspec would silently keep the last."""

from __future__ import annotations

import json
import re
from typing import Any, Final

import msgspec

from replog.service.http import wrong_argument

_ESCAPED_COLON: Final = re.compile(rb"\\u003[aA]")


def check_names(body: bytes, decoded: object) -> None:
    """Raise `HttpError` if an object in `body` has two different values for one name.

    Each name is followed by a colon. So nothing was dropped if `decoded` still has all colons of
    the body, and no escape has added one. That test is much faster than parsing the body again.
    """
    if msgspec.json.encode(decoded).count(b":") != body.count(b":") or _ESCAPED_COLON.search(body):
        text = body.decode(errors="surrogateescape")
        _check(json.loads(text, object_pairs_hook=tuple, parse_int=str.encode, parse_float=str.encode), "")


def _check(tree: Any, path: str) -> None:
    """An object is a tuple of pairs. A record's data is stored as it is, so it is not checked."""
    if type(tree) is list:
        for position, each in enumerate(tree):
            _check(each, f"{path}[{position}]")
    elif type(tree) is tuple:
        values: dict[str, Any] = {}
        for name, value in tree:
            inner = f"{path}.{name:.80}"
            if values.setdefault(name, value) != value:
                raise wrong_argument(inner.removeprefix("."), "the body has it twice, with different values")
            if name != "data":
                _check(value, inner)
