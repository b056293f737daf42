"""The checks of a chaos run: histories during the run, and final states after it.

- The history of each segment is linearizable. ``replog.testing check`` checks one at a time, in a
  process of its own, to leave the CPU to the nodes and clients.
- The revisions of writes are unique and follow real time, over all keys of a segment
  (`replog.testing.histories.index_check`).
- Each node holds every acknowledged write to an own key, with its revision, and no value that was
  never written. Of each shared key it holds nothing older than the newest acknowledged write.
- All nodes hold the same at the same revision.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cluster.chaos.parent_death import dies_with_parent
from cluster.chaos.users.clients import Kept, Workload
from cluster.chaos.writers import judge
from replog.client.client import ReplogClient
from replog.kv.client import KeyValueClient
from replog.kv.commands import PAGE_ITEMS_MAX, TO_THE_END, Found, Item, Range
from replog.testing.histories.history import Operation
from replog.testing.histories.index_check import check_indexes
from replog.types import NodeId

CHECK_SECONDS_MAX: Final = 300.0
_NOT_LINEARIZABLE: Final = 1
_UNDECIDED: Final = 3
_CHECKOUT: Final = str(Path(__file__).resolve().parents[2])


class HistoryChecker:
    """Checks segments sequentially. Keeps the files of failed ones, with a diagram."""

    def __init__(self) -> None:
        self.failures: list[str] = []
        self.segments = 0
        self.keys = 0
        self.operations = 0
        self.kept_files: list[str] = []
        self._queue: asyncio.Queue[tuple[Path, list[Operation]] | None] = asyncio.Queue()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = asyncio.create_task(self._work())

    def take(self, path: Path, operations: list[Operation]) -> None:
        self._queue.put_nowait((path, operations))

    async def finish(self) -> None:
        """Wait until everything is checked."""
        if self._task is not None:
            self._queue.put_nowait(None)
            await self._task
            self._task = None

    async def abandon(self) -> None:
        """End without checking the rest."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
            self._task = None

    async def _work(self) -> None:
        while (taken := await self._queue.get()) is not None:
            path, operations = taken
            findings = [
                str(finding)
                for finding in check_indexes([operation for operation in operations if operation.index is not None])
            ]
            verdict = await self._check(path)
            if verdict:
                findings.append(verdict)
            self.segments += 1
            self.keys += len({operation.key for operation in operations})
            self.operations += len(operations)
            if findings:
                self.kept_files.append(str(path))
                self.failures += [f"{path.name}: {finding}" for finding in findings[:3]]
            else:
                path.unlink()

    async def _check(self, path: Path) -> str:
        """Why the history in `path` is invalid; empty if it is valid.

        The diagram of a failure is written next to it.
        """
        picture = path.with_suffix(".html")
        process = _start_checker(path, picture)
        try:
            said, _ = await asyncio.to_thread(process.communicate, timeout=CHECK_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            return f"the checker did not finish within {CHECK_SECONDS_MAX:.0f} s, which counts as a failure"
        finally:
            process.kill()
            process.wait()
            if process.stdout is not None:
                process.stdout.close()
        if process.returncode == 0:
            picture.unlink(missing_ok=True)
            return ""
        words = " ".join(said.decode(errors="replace").split())
        if process.returncode == _NOT_LINEARIZABLE:
            return f"not linearizable: {words} (picture: {picture})"
        reason = (
            "the checker's budget was exhausted, which counts as a failure"
            if process.returncode == _UNDECIDED
            else "the checker failed"
        )
        return f"{reason}: {words}"


def _start_checker(path: Path, picture: Path) -> subprocess.Popen[bytes]:
    """Start the checker by a plain Popen.

    That runs none of gRPC's handlers for forks, which would print a warning each time.
    """
    nice = shutil.which("nice")
    return subprocess.Popen(
        [
            *dies_with_parent(),
            *((nice, "-n", "10") if nice else ()),
            sys.executable,
            "-m",
            "replog.testing",
            "check",
            str(path),
            "--html",
            str(picture),
        ],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={**os.environ, "PYTHONPATH": _CHECKOUT},
    )


@dataclass(frozen=True, slots=True)
class State:
    """The complete state that one node reports."""

    revision: int
    """Of the store."""
    items: dict[bytes, Item]

    def digest(self) -> str:
        """SHA-256 over keys, revisions and values, in the order of the keys."""
        sha = hashlib.sha256()
        for key in sorted(self.items):
            item = self.items[key]
            sha.update(b"%d %d %d " % (len(key), item.revision, len(item.value)))
            sha.update(key)
            sha.update(item.value)
        return sha.hexdigest()


async def read_state(of_one_node: ReplogClient) -> State:
    """Read the state of the client's one node, by stale reads. Closes the client.

    Nothing may be written meanwhile.
    """
    items: dict[bytes, Item] = {}
    begin = b"\0"
    async with KeyValueClient(of_one_node) as client:
        while True:
            wanted = Range(key=begin, end=TO_THE_END, limit=PAGE_ITEMS_MAX)
            answer = await client.range(wanted, consistency="stale", timeout=10.0)
            assert isinstance(answer.result, Found)
            items.update((item.key, item) for item in answer.result.items)
            if not answer.result.more:
                return State(answer.revision, items)
            begin = answer.result.items[-1].key + b"\0"


def check_states(states: Mapping[NodeId, State], workload: Workload) -> list[str]:
    """Compare the nodes' states with the responses that clients got, and return the violations."""
    findings: list[str] = []
    for node_id, state in states.items():
        verdict = judge(workload.record, {key: item for key, item in state.items.items() if key.startswith(b"own/")})
        if not verdict.holds:
            findings.append(
                f"{node_id}: {verdict.lost} acknowledged writes are lost and {verdict.changed} changed,"
                f" {verdict.invented} items were never written ({verdict.example})"
            )
        findings += [f"{node_id}: {reason}" for reason in _check_shared(state, workload.kept)[:3]]
    digests = {node_id: (state.revision, state.digest()) for node_id, state in states.items()}
    if len(set(digests.values())) > 1:
        found = ", ".join(
            f"{node_id} {digest[:12]} at revision {revision}" for node_id, (revision, digest) in digests.items()
        )
        findings.append(f"the states differ: {found}")
    return findings


def _check_shared(state: State, kept: Mapping[str, Kept]) -> list[str]:
    findings: list[str] = []
    for key, expected in kept.items():
        item = state.items.get(key.encode())
        if item is not None and item.revision < expected.index:
            findings.append(
                f"{key} has revision {item.revision}, older than its acknowledged write at revision {expected.index}"
            )
        if item is None and expected.index and expected.deleted < expected.start:
            findings.append(
                f"{key} is missing, although its acknowledged write at revision {expected.index} began after every"
                " delete had ended"
            )
    return findings
