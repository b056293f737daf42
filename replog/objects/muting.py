"""Drops the log records of application code that runs a second time, in this thread only."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import Any, Final


class _Muting(threading.local):
    """A context manager. `logging.disable` would silence the other threads too."""

    depth = 0

    def __enter__(self) -> None:
        if type(factory := logging.getLogRecordFactory()) is not _RecordFactory:
            logging.setLogRecordFactory(_RecordFactory(factory))
        self.depth += 1

    def __exit__(self, *_: object) -> None:
        self.depth -= 1


muted_logging: Final = _Muting()


class _RecordFactory:
    def __init__(self, inner: Callable[..., logging.LogRecord]) -> None:
        self._inner = inner

    def __call__(self, *args: Any, **kwargs: Any) -> logging.LogRecord:
        record = self._inner(*args, **kwargs)
        if muted_logging.depth:
            record.levelno = logging.NOTSET - 1  # below the level of every handler
        return record
