"""The programs and files of the machine on which the user runs Compose."""

from __future__ import annotations

import glob
import os
import subprocess
import sys
from collections.abc import Mapping
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from replog.filesystem import private
from replog.text import decoding
from replog.text.escaping import escape


class Failure(Exception):
    """Ends a command. The message is empty if a program has already printed the cause."""

    def __init__(self, message: str = "", exit_code: int = 1) -> None:
        super().__init__(message)
        self.exit_code = exit_code


class Streams(Enum):
    """What a program is connected to."""

    SHOWN = auto()
    """The user sees its output and its errors."""
    CAPTURED = auto()
    """The caller gets its output, and the user sees its errors."""
    QUIET = auto()
    """The caller gets its output, and the user sees its errors only if it fails."""
    MERGED = auto()
    """The caller gets its output and its errors as one text."""
    SILENT = auto()
    """The caller gets its output, and its errors are discarded."""
    INTERACTIVE = auto()
    """Like `SHOWN`, and it also reads the user's input."""


class Result(NamedTuple):
    exit_code: int
    output: str

    @property
    def has_succeeded(self) -> bool:
        return self.exit_code == 0

    def checked(self) -> str:
        """Return the output, or raise `Failure` if the program has failed."""
        if self.exit_code:
            raise Failure(exit_code=max(self.exit_code, 1))
        return self.output


def text_of(path: str, data: bytes) -> str:
    try:
        return decoding.decode(data)
    except decoding.NotText as error:
        raise Failure(f"{path} is not UTF-8 text: {error}") from None


class Host:
    """The machine of this process. Operations use nothing else, so `RelayedHost` can replace it."""

    def __init__(self, environment: Mapping[str, str] | None = None) -> None:
        """Programs get `environment` instead of this process's own."""
        self._environment = environment

    def run(self, *command: str, streams: Streams = Streams.SHOWN, piped: str = "") -> Result:
        """Run a program to its end, with `piped` as its input."""
        source = subprocess.PIPE if piped else None if streams is Streams.INTERACTIVE else subprocess.DEVNULL
        targets = {
            Streams.QUIET: subprocess.PIPE,
            Streams.MERGED: subprocess.STDOUT,
            Streams.SILENT: subprocess.DEVNULL,
        }
        try:
            process = subprocess.Popen(
                command,
                stdin=source,
                stdout=None if streams in (Streams.SHOWN, Streams.INTERACTIVE) else subprocess.PIPE,
                stderr=targets.get(streams),
                encoding="utf-8",
                errors="surrogateescape",
                env=self._environment,
            )
        except FileNotFoundError:
            if streams is Streams.SILENT:
                return Result(127, "")
            raise Failure(f"{command[0]} is not installed") from None
        with process:  # unlike `subprocess.run`, this does not kill the program halfway after a signal
            output, errors = process.communicate(piped or None)
        if process.returncode and errors:
            self.say(errors.rstrip(), stderr=True)
        return Result(process.returncode, output or "")

    def say(self, text: str, *, stderr: bool = False) -> None:
        stream = sys.stderr if stderr else sys.stdout
        encoding = stream.encoding or "utf-8"
        stream.write(escape(text, keep="\n").encode(encoding, "backslashreplace").decode(encoding) + "\n")
        stream.flush()

    def variable(self, name: str) -> str | None:
        return os.environ.get(name)

    def real_path(self, path: str) -> str | None:
        """Return the absolute path without symbolic links, or None if nothing is there."""
        return Path(path).resolve().as_posix() if path and os.path.exists(path) else None

    def read(self, path: str) -> str | None:
        """Return the text of a file, or None if it does not exist."""
        try:
            return text_of(path, Path(path).read_bytes())
        except FileNotFoundError:
            return None

    def check_plain_text(self, path: str) -> None:
        """Raise `Failure` if Compose and git would misread a file."""
        data = Path(path).read_bytes() if os.path.isfile(path) else b""
        text_of(path, data)
        if b"\r" in data.rstrip() and b"\n" not in data:
            raise Failure(
                f"{path} has CR line ends, which Compose and git cannot read; save it as UTF-8 with LF or CRLF"
            )

    def read_all(self, pattern: str) -> str:
        """Return the text of all files that match a shell pattern."""
        return "\n".join(self.read(path) or "" for path in sorted(glob.glob(pattern)) if os.path.isfile(path))

    def append(self, path: str, text: str) -> None:
        """Add to a file, which is created with its directory if necessary."""
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        with open(path, "a", encoding="utf-8", errors="surrogateescape", newline="") as file:
            file.write(text)

    def create_private(self, path: str, text: str) -> None:
        """Write and sync a new file that only this user can read."""
        with open(path, "x", encoding="utf-8", errors="surrogateescape", opener=private) as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
