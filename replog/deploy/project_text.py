"""Reads the text files of a project while it is built."""

from __future__ import annotations

import sys
from pathlib import Path

from replog.text import decoding


def read_text(path: Path) -> str:
    """Return the text of one of the project's files, or end the build with the cause."""
    try:
        return decoding.decode(path.read_bytes())
    except decoding.NotText as error:
        sys.exit(f"{path.name} is not UTF-8 text: {error}")
