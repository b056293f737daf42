"""The released commits, whose data must keep opening."""

import re
import subprocess

from tests import ROOT

RELEASES = (
    "37cadf2",
    "62e0f62",
    "927b6a93",
    "dd21ca85",
    "ef75da4a",
    "25d8c4bc",
    "36436bf3",
    "efd329a5",
    "0d841e17",
    "78a2dc6d",
    "cf57bcdf",
    "d258a01a",
    "9665d1af",
    "eaf9726b",
    "9bc5ed78",
    "e9967796",
    "18348bab",
    "fa7a3f99",
    "1f1225f5",
    "57788314",
    "5bce2bf1",
    "eb361df8",
    "b4bb88dc",
    "270eda3a",
    "5fd111be",
    "09975a15",
    "71741295",
)
"""Add each numbered version here."""


def release_id(commit):
    """Return the pytest id of a release. The merge gate selects cases by the id "latest"."""
    return "latest" if commit == RELEASES[-1] else commit


def extract(commit, directory, paths=("replog", "examples", "docs", "README.md")):
    """Write `paths` as they were at `commit` into `directory`, and return the directory."""
    directory.mkdir(parents=True, exist_ok=True)
    command = ["git", "archive", commit, *paths]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    assert archive.returncode == 0, f"this test needs a clone with the full history: {archive.stderr.decode()}"
    subprocess.run(["tar", "-x", "-C", str(directory)], input=archive.stdout, check=True)
    return directory


def python_blocks(page):
    return re.findall(r"```python\n(.*?)```", page.read_text(encoding="utf-8"), re.DOTALL)
