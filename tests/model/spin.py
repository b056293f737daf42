"""Runs Spin on the model in this directory."""

from __future__ import annotations

import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

SOURCES = sorted(Path(__file__).parent.glob("*.pml"))
MAIN = "cluster.pml"
RULES = {name.lower() for source in SOURCES for name in re.findall(r"\bNO_([A-Z_]+)\b", source.read_text())}
"""The rules that a switch can remove."""
MEMORY_MB_MAX = 1_900
DEPTH_MAX = 10_000


@dataclass(frozen=True)
class Search:
    report: str
    """What the verifier printed."""
    steps: str
    """The run that it found, one step per line; empty if there is none."""

    @property
    def found(self) -> str | None:
        """The property that the run violates, or the goal that it reaches."""
        match = re.search(r"FOUND (\w+)", self.steps)
        return match[1] if match else None

    @property
    def is_complete(self) -> bool:
        """Whether every reachable state was visited, without an error."""
        limits = "Search not completed|max search depth too small|MEMLIM|out of memory"
        return "errors: 0" in self.report and not re.search(limits, self.report)


def search(directory: Path, bounds: str, *, without: str | None = None, only: str | None = None) -> Search:
    """Search until the first violation. `bounds`: the definitions that `MAIN` lists, without -D."""

    def run(*command: str, check: bool = True) -> str:
        done = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        assert not (check and done.returncode), done.stdout
        return done.stdout

    for source in SOURCES:
        shutil.copy(source, directory)
    definitions = [*bounds.split(), *(f"NO_{rule.upper()}={int(rule == without)}" for rule in sorted(RULES))]
    options = [f"-D{each}" for each in (*definitions, *([f"ONLY={only}"] if only else []))]
    run("spin", *options, "-a", MAIN)
    # A search for one thing ends early, so optimising would cost more than it saves.
    level = "-O0" if only else "-O1"
    run("gcc", "-w", level, "-DSAFETY", "-DNOREDUCE", "-DNOFAIR", f"-DMEMLIM={MEMORY_MB_MAX}", "-o", "pan", "pan.c")
    report = run("./pan", "-E", "-n", f"-m{DEPTH_MAX}", "-w23")
    if not (directory / f"{MAIN}.trail").exists():
        return Search(report, "")
    replay = run("spin", *options, "-t", "-T", MAIN, check=False)
    return Search(report, "\n".join(re.findall(r"^ *(?:nodes? \d|the log|FOUND).*", replay, re.MULTILINE)))
