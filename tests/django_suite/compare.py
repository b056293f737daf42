"""Fails unless what passes on SQLite also passes on the SQL service, or has a stated reason.

    python -m tests.django_suite.compare SOURCE [LABEL...]

SOURCE is the unpacked source distribution of the Django that is installed.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from importlib.metadata import version
from pathlib import Path

GROUPS = [
    "basic lookup aggregation timezones",
    "expressions db_functions",
    "transactions",
    "queries",
    "model_fields",
    "schema",
    "migrations",
]
"""Each group has a run of its own, since many tests empty or check every table of their run."""
EXCEPTIONS = {
    f"model_fields.test_autofield.{test}": "it stores the id 2^63 - 1, after which each node would pick random ids"
    for test in (
        *(f"{size}AutoFieldTests.test_backend_range_save" for size in ("", "Big", "Small")),
        *(f"{size}AutoFieldTests.test_backend_range_max_value_lookups" for size in ("", "Big", "Small")),
        "BigAutoFieldTests.test_documented_range",
    )
}
"""The tests that pass only on SQLite, each with the reason."""
SHARE_MIN = 0.99


def run(source, labels, engine):
    """Return the ids of the tests that have passed, and the output."""
    with tempfile.TemporaryDirectory() as directory:
        passed = Path(directory, "passed.json")
        environment = os.environ | {
            "PYTHONPATH": str(Path(__file__).parent),
            "SUITE_ENGINE": engine,
            "SUITE_SERIES": ".".join(version("django").split(".")[:2]),
            "SUITE_PASSED": str(passed),
        }
        command = [sys.executable, "runtests.py", "--settings=suite_settings", "--parallel=1", "--noinput", *labels]
        done = subprocess.run(
            command, cwd=Path(source, "tests"), env=environment, capture_output=True, text=True, timeout=1200
        )
        if not passed.exists():
            sys.exit(f"the suite did not run with {engine}:\n{done.stdout}{done.stderr}")
        return set(json.loads(passed.read_text())), done.stderr


def main(source, *groups):
    control, lost = set(), set()
    for group in groups or GROUPS:
        began = time.monotonic()
        expected, _ = run(source, group.split(), "django.db.backends.sqlite3")
        passed, output = run(source, group.split(), "replog.django")
        if expected - passed - EXCEPTIONS.keys():
            print(output)
        print(f"{group}: {len(expected & passed)} of {len(expected)} in {time.monotonic() - began:.0f} s", flush=True)
        control |= expected
        lost |= expected - passed
    for test in sorted(lost):
        print(f"{test}: {EXCEPTIONS.get(test, 'UNEXPECTED FAILURE')}")
    for test in (outdated := sorted(EXCEPTIONS.keys() & (control - lost))):
        print(f"{test}: it passes now, so remove its exception")
    share = 1 - len(lost) / len(control)
    print(f"Django {version('django')}: {len(control - lost)} of the {len(control)} that pass on SQLite ({share:.2%})")
    return bool(lost - EXCEPTIONS.keys() or outdated or share < SHARE_MIN)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
