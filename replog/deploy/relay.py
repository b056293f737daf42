"""Reaches a host without Python from a container, through the shell of `cluster/compose.sh`.

Each line of this process's output is a shell command, which the script evaluates. The command's
output comes back as input, followed by a line with a random word and the exit code. In the script,
the descriptors 3 and 4 are the user's output and input, and `$newline` is a line break.
"""

from __future__ import annotations

import secrets
import shlex
import sys
from typing import Final

from replog.deploy.host import Failure, Host, Result, Streams, text_of
from replog.text.escaping import escape

_REDIRECTIONS: Final = {
    Streams.SHOWN: ">&3",
    Streams.CAPTURED: "",
    Streams.QUIET: "",
    Streams.MERGED: "2>&1",
    Streams.SILENT: "2>/dev/null",
    Streams.INTERACTIVE: ">&3 <&4",
}


def _quoted(word: str) -> str:
    return shlex.quote(word).replace("\n", "'\"$newline\"'")


class RelayedHost(Host):
    def _evaluate(self, script: str) -> Result:
        # After an interrupt, the response to an earlier command may come first.
        word = secrets.token_hex(16)
        request = f"echo {word}; ({script}) </dev/null; printf '\\n%s %s\\n' {word} $?\n"
        sys.stdout.buffer.write(request.encode(errors="surrogateescape"))
        sys.stdout.buffer.flush()
        lines: list[str] = []
        while line := sys.stdin.buffer.readline().decode(errors="surrogateescape"):
            if line.startswith(f"{word} "):
                return Result(int(line.split()[1]), "".join(lines)[:-1])
            lines.append(line)
            if line == f"{word}\n":
                lines.clear()
        raise SystemExit(1)  # the script has ended

    def run(self, *command: str, streams: Streams = Streams.SHOWN, piped: str = "") -> Result:
        source = f"printf %s {_quoted(piped)} | " if piped else ""
        return self._evaluate(f"{source}{' '.join(map(_quoted, command))} {_REDIRECTIONS[streams]}")

    def say(self, text: str, *, stderr: bool = False) -> None:
        shown = _quoted(escape(text, keep="\n"))
        self._evaluate(f"printf '%s\\n' {shown} >&{2 if stderr else 3}")

    def variable(self, name: str) -> str | None:
        found = self._evaluate(f"printenv {_quoted(name)}")
        return found.output.removesuffix("\n") if found.has_succeeded else None

    def real_path(self, path: str) -> str | None:
        word = _quoted(path)
        found = self._evaluate(f"[ -e {word} ] && if [ -d {word} ]; then cd {word} && pwd -P; else echo {word}; fi")
        return found.output.removesuffix("\n") if found.has_succeeded else None

    def read(self, path: str) -> str | None:
        if self.real_path(path) is None:
            return None
        # The path may be /dev/stdin, which must then be the user's.
        return text_of(path, self._evaluate(f"cat -- {_quoted(path)} <&4").checked().encode(errors="surrogateescape"))

    def read_all(self, pattern: str) -> str:
        return self._evaluate(f"cat -- {pattern} 2>/dev/null").output

    def append(self, path: str, text: str) -> None:
        word = _quoted(path)
        script = f'mkdir -p -- "$(dirname -- {word})" && printf %s {_quoted(text)} >>{word}'
        if not self._evaluate(script).has_succeeded:
            raise Failure(f"cannot write {path}")

    def create_private(self, path: str, text: str) -> None:
        word = _quoted(path)
        self._evaluate(f"umask 077 && set -C && printf %s {_quoted(text)} >{word} && sync {word}").checked()
