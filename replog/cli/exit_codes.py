"""Exit codes."""

from __future__ import annotations

from typing import Final

from replog.errors import ReplogError

EXIT_FAILURE: Final = 1
EXIT_USAGE: Final = 2
EXIT_INTERRUPTED: Final = 130


class NegativeAnswer(ReplogError):
    """An expected negative result, such as a missing key or a failed comparison. Exit code 1."""
