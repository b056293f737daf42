"""The entry point of ``python -m tests.machinery``."""

import sys

from tests.machinery.command import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
