"""A private mount namespace, so that no mount is visible outside a test or outlives it."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class MountNamespace:
    holder_pid: int
    """The idle process that keeps the namespace alive."""

    @property
    def command_prefix(self) -> tuple[str, ...]:
        return "nsenter", f"--target={self.holder_pid}", "--mount"

    def run(self, *command: str | Path) -> None:
        subprocess.run([*self.command_prefix, *command], check=True, timeout=120)

    def from_outside(self, path: Path) -> Path:
        """Return the path at which the test's own process sees `path` of the namespace."""
        return Path(f"/proc/{self.holder_pid}/root{path}")


@contextmanager
def private_mount_namespace() -> Iterator[MountNamespace]:
    """The holder exits when its input closes, so the namespace ends even if the test is killed."""
    command = ["unshare", "--mount", "--propagation", "private", "sh", "-c", "echo ready; exec cat"]
    # In its own session, the holder survives a Ctrl-C until the test has cleaned up.
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as holder:
        assert holder.stdout.readline() == b"ready\n", "unshare could not create a mount namespace"
        yield MountNamespace(holder.pid)
