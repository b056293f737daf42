"""Compares the traces of scripts, or writes them: see `tests.machinery.cores.script`."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

from tests.machinery.cores.script import run_script


def main(arguments: Sequence[str]) -> int:
    """Compare the named scripts, or rewrite them. Returns 1 if a trace differs, otherwise 0."""
    rewrite = "--rewrite" in arguments
    differ = 0
    for path in (Path(each) for each in arguments if each != "--rewrite"):
        text = path.read_text(encoding="utf-8")
        if (found := run_script(text)) != text:
            differ = 1
            sys.stdout.write(f"{path}: {'rewritten' if rewrite else 'the trace differs'}\n")
            if rewrite:
                path.write_text(found, encoding="utf-8")
    return 0 if rewrite else differ


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
