"""Advice about a line of the application that works, but is probably a mistake.

It goes to the log. A Python warning would fail a program that runs with `-W error`.
"""

from __future__ import annotations

import sys
from typing import Final

from replog.text.loggers import named_logger

logger = named_logger("replog")
_advised: Final[set[tuple[str, str, int]]] = set()
"""The template, the file and the line of each message so far."""


def advise(template: str, *arguments: object) -> None:
    """Log a warning that names the innermost line of the application, once for each such line."""
    frame = sys._getframe()
    while frame.f_back is not None and frame.f_globals.get("__name__", "").partition(".")[0] == "replog":
        frame = frame.f_back
    place = frame.f_code.co_filename, frame.f_lineno
    if (template, *place) not in _advised:
        _advised.add((template, *place))
        logger.warning("%s:%d: " + template, *place, *arguments)  # noqa: G003 - both parts are templates
