"""Tests for Windows, which `.ci/run windows` runs under Wine. Other systems do not collect them."""

import sys

collect_ignore_glob = [] if sys.platform == "win32" else ["test_*.py"]
