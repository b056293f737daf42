"""``python -m cluster``: the demo, the chaos runs and the benchmark."""

from __future__ import annotations

import sys


def main() -> int:
    """Exit codes: 0 success; 1 failure; 2 invalid usage."""
    try:
        from cluster.tools.cli import main as run
    except ModuleNotFoundError as error:
        if (error.name or "cluster").partition(".")[0] in ("cluster", "replog"):
            raise
        print(f"replog: {error.name} is not installed. In this directory: pip install -e '.[speed]'", file=sys.stderr)
        return 2
    return run()


if __name__ == "__main__":
    sys.exit(main())
