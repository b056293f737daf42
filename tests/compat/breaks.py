"""The public names of the latest release that the next one removes or changes on purpose."""

BREAKS: dict[str, str] = {}
"""Maps each name to what users gain. The changelog must have its upgrade step.

A key is a line of `surface.txt`, or a path that `test_python_api.py` reports. A release empties
this table.
"""
