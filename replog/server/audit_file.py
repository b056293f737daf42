"""The audit log file of `replog serve`. `replog.security.audit` defines the records.

A dedicated thread writes it, so that a slow disk cannot delay heartbeats. ``audit.log`` is rotated
to ``audit.log.1`` through ``audit.log.4``.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from logging.handlers import QueueHandler, QueueListener, RotatingFileHandler
from queue import SimpleQueue
from typing import Any, Final

from replog.filesystem import private
from replog.security.audit import LOGGER_NAME, delivery
from replog.text.loggers import named_logger

logger = named_logger("replog.server")

FILE_BYTES_MAX: Final = 16 * 1024 * 1024
OLD_FILES_MAX: Final = 4
LINES_WAITING_MAX: Final = 10_000
STANDARD_ERROR: Final = "-"


@contextmanager
def audit_to(path: str) -> Iterator[None]:
    """Write the audit log to `path`, or to standard error (``-``)."""
    lines: SimpleQueue[Any] = SimpleQueue()
    target: logging.Handler = logging.StreamHandler(sys.stderr) if path == STANDARD_ERROR else _File(path)
    waiting, writer = _Waiting(lines), QueueListener(lines, target)
    audit = logging.getLogger(LOGGER_NAME)  # noqa: TID251 - it is only routed
    level = audit.level
    audit.addHandler(waiting)
    audit.setLevel(logging.INFO)
    audit.propagate = False
    writer.start()
    try:
        yield
    finally:
        audit.removeHandler(waiting)
        audit.setLevel(level)
        audit.propagate = True
        writer.stop()
        target.close()
        delivery.failure = ""


class _Waiting(QueueHandler):
    """A bounded queue in front of the writer thread. Drops records when full."""

    def __init__(self, lines: SimpleQueue[Any]) -> None:
        super().__init__(lines)
        self._lines = lines

    def enqueue(self, record: logging.LogRecord) -> None:
        if self._lines.qsize() < LINES_WAITING_MAX:
            self._lines.put(record)
        else:
            delivery.failure = "audit records are dropped, because the disk cannot keep up"
            logger.warning("audit log record dropped: the disk cannot keep up")


class _File(RotatingFileHandler):
    """Opened lazily, because the data directory may not exist at startup."""

    def __init__(self, path: str) -> None:
        super().__init__(path, maxBytes=FILE_BYTES_MAX, backupCount=OLD_FILES_MAX, encoding="utf-8", delay=True)

    def _open(self) -> Any:
        return open(self.baseFilename, self.mode, encoding=self.encoding, opener=private)

    def emit(self, record: logging.LogRecord) -> None:
        self._failure = ""
        super().emit(record)
        delivery.failure = self._failure

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: ARG002, N802 - logging's interface
        self._failure = f"the audit log cannot be written: {sys.exc_info()[1]}"
        logger.warning("failed to write an audit log record: %s", sys.exc_info()[1])
