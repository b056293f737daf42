"""The public names of the latest release that the next one removes or changes on purpose."""

from fnmatch import fnmatchcase

BREAKS: dict[str, str] = {
    "* python -m replog.testing run*": "the wheel holds only what users use",
    "* python -m replog.testing sweep*": "the wheel holds only what users use",
    "* python -m replog.testing hunt*": "the wheel holds only what users use",
    "* python -m replog.testing mutants*": "the wheel holds only what users use",
    "replog.testing.mutants*": "the wheel holds only what users use",
    "replog.testing.stores*": "the wheel holds only what users use",
    "flag python -m replog.testing machine --no-rubbish": "one name for each option",
}
"""Maps each name to what users gain. The changelog must have its upgrade step.

A key is a line of `surface.txt`, or a path that `test_python_api.py` reports, and may contain the
wildcard `*`. A release empties this table.
"""


def is_announced(name: str) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in BREAKS)
