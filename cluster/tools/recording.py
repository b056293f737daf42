"""Record the picture of the README: a run of `python -m cluster demo`, as an animated SVG.

::

    python -m cluster.tools.recording docs/images/demo.svg

Every line is what the demo printed in this run, and appears with its original timing. Only pauses
longer than `PAUSE_SECONDS_MAX` are shortened. Where animations are turned off, or cannot be shown,
all lines are visible from the start.
"""

from __future__ import annotations

import fcntl
import io
import os
import pty
import struct
import subprocess
import sys
import termios
import time
from pathlib import Path
from typing import Final, NamedTuple

from rich.console import Console
from rich.text import Text

COMMAND: Final = "python -m cluster demo"
COLUMNS: Final = 88
PAUSE_SECONDS_MAX: Final = 0.8
_ID: Final = "demo"

_FORMAT: Final = """\
<svg viewBox="0 0 {width} {height}" xmlns="http://www.w3.org/2000/svg" role="img" aria-label="@TITLE@">
<style>
.{unique_id}-matrix {{ font-family: Menlo, Consolas, monospace; font-size: {char_height}px; white-space: pre }}
.{unique_id}-title {{ font-family: sans-serif; font-size: 18px; font-weight: bold }}
{styles}
@media (prefers-reduced-motion: no-preference) {{
@keyframes {unique_id}-appear {{ from {{ opacity: 0 }} }}
@ANIMATION@
}}
</style>
<defs>
<clipPath id="{unique_id}-clip-terminal"><rect width="{terminal_width}" height="{terminal_height}"/></clipPath>
{lines}
</defs>
{chrome}
<g transform="translate({terminal_x}, {terminal_y})" clip-path="url(#{unique_id}-clip-terminal)">
{backgrounds}
<g class="{unique_id}-matrix">
{matrix}
</g>
</g>
</svg>
"""


class Line(NamedTuple):
    """A line of a terminal, colours included."""

    seconds: float
    """When it was complete, from the start of the program."""
    text: str


def record(command: list[str]) -> list[Line]:
    """Run `command` in a terminal of its own. Returns what it printed.

    Raises CalledProcessError when its exit code is not 0.
    """
    ours, its = pty.openpty()
    fcntl.ioctl(its, termios.TIOCSWINSZ, struct.pack("4H", 50, COLUMNS, 0, 0))
    began = time.monotonic()
    with subprocess.Popen(command, stdout=its, stderr=its, env={**os.environ, "TERM": "xterm-256color"}) as process:
        os.close(its)
        lines: list[Line] = []
        rest = b""
        while chunk := _read(ours):
            *whole, rest = (rest + chunk).split(b"\n")
            lines += [Line(time.monotonic() - began, line.decode().rstrip()) for line in whole]
    os.close(ours)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command, "\n".join(line.text for line in lines))
    return lines


def _read(terminal: int) -> bytes:
    try:
        return os.read(terminal, 65536)
    except OSError:  # on Linux, the child has closed the terminal
        return b""


def draw(lines: list[Line]) -> str:
    """The SVG."""
    console = Console(record=True, width=COLUMNS, file=io.StringIO(), force_terminal=True, color_system="truecolor")
    console.print(Text.assemble(("$ ", "bold green"), (COMMAND, "bold")))
    rules: list[str] = []
    appears, before = 0.0, 0.0
    for number, line in enumerate(lines, start=1):
        console.print(Text.from_ansi(line.text), soft_wrap=True)
        appears += min(line.seconds - before, PAUSE_SECONDS_MAX)
        before = line.seconds
        rules.append(
            f'[clip-path="url(#{_ID}-line-{number})"] {{ animation: {_ID}-appear 1ms {appears:.2f}s backwards }}'
        )
    picture = console.export_svg(title="replog", code_format=_FORMAT, unique_id=_ID)
    return picture.replace("@TITLE@", f"What {COMMAND} prints").replace("@ANIMATION@", "\n".join(rules))


def main() -> None:
    """Record the demo into the file that is named on the command line."""
    target = Path(sys.argv[1])
    target.write_text(draw(record([sys.executable, *COMMAND.split()[1:]])), encoding="utf-8")
    print(f"{target}: {target.stat().st_size:,} bytes")


if __name__ == "__main__":
    main()
