"""The log of a node process on standard error: one line per record, as text or JSON."""

from __future__ import annotations

import json
import logging
import sys
import time
from typing import Final

from replog.server.config_file import Configuration
from replog.text.loggers import escaped

LINE_CHARACTERS_MAX: Final = 10_000
_TIME: Final = "%Y-%m-%dT%H:%M:%S"


def log_to_stderr(configuration: Configuration) -> None:
    """Replace the root logger's handlers and level."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_Text())
    logging.basicConfig(handlers=[handler], force=True)
    configure_log(configuration)


def configure_log(configuration: Configuration) -> None:
    """Set the level and the format. Handlers that the application has added are left alone."""
    process = configuration.process
    is_json = process.log_format == "json"
    formatter = _Json(configuration) if is_json else _Text("%(asctime)s.%(msecs)03dZ %(levelname)s %(message)s", _TIME)
    formatter.converter = time.gmtime
    for handler in logging.root.handlers:
        if isinstance(handler.formatter, _Text | _Json):
            handler.setFormatter(formatter)
    logging.root.setLevel(process.log_level.upper())
    logging.captureWarnings(is_json)


def print_always(level: int, prefix: str, message: str) -> None:
    """Write a line whatever the log level: `prefix: message`, or a record if the log is JSON."""
    message = escaped(message, LINE_CHARACTERS_MAX)
    line = f"{prefix}: {message}"
    for handler in logging.root.handlers:
        if isinstance(handler.formatter, _Json):
            line = handler.format(logging.LogRecord("replog.server", level, "", 0, message, None, None))
    print(line, file=sys.stderr, flush=True)


class _Text(logging.Formatter):
    """Escapes the messages of libraries and of the application, which do not do so themselves."""

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 - logging's interface
        return escaped(super().formatMessage(record), LINE_CHARACTERS_MAX)


class _Json(logging.Formatter):
    def __init__(self, configuration: Configuration) -> None:
        super().__init__()
        self._node_id = configuration.node.node_id
        self._cluster_id = configuration.cluster.cluster_id

    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "time": f"{self.formatTime(record, _TIME)}.{int(record.msecs):03d}Z",
            "level": record.levelname.lower(),
            "logger": record.name,
            "cluster_id": self._cluster_id,
            "node_id": self._node_id,
            "message": escaped(record.getMessage().removeprefix(f"{self._node_id}: "), LINE_CHARACTERS_MAX),
        }
        if record.exc_text or record.exc_info:
            fields["exception"] = record.exc_text or self.formatException(record.exc_info or (None, None, None))
        return json.dumps(fields)
