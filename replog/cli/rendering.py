"""Tables and colour through rich, which here treats every string as text and never as markup.

rich takes long to import, so this is apart from `replog.cli.output`.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Any, Final

from rich.box import Box
from rich.cells import cell_len
from rich.console import Console
from rich.table import Column, Table
from rich.text import Text

from replog.text.escaping import escape

ROLE_STYLES: Final = {"leader": "bold green", "learner": "cyan", "candidate": "yellow", "pre-candidate": "yellow"}
_FOLDED_WIDTH_MIN: Final = 8
_UNLIMITED: Final = 1 << 20


def styled(text: str, style: str = "") -> Text:
    """`text`, escaped, in a colour."""
    return Text(escape(text), style=style)


class TextConsole(Console):
    """Escapes every string, in table cells and titles too. Use `styled` for colour."""

    def render_str(self, text: str, **options: Any) -> Text:
        return super().render_str(escape(text), **{**options, "markup": False, "emoji": False, "highlight": False})


def new_table(
    *names: str, right: Container[str] = (), wraps: str | None = None, gap: int = 2, box: Box | None = None
) -> Table:
    """A table with these columns. `right` ones are right-aligned, and only `wraps` is folded."""
    table = Table(box=box, pad_edge=False, padding=(0, gap, 0, 0))
    for name in names:
        table.add_column(name, justify="right" if name in right else "left", no_wrap=name != wraps, overflow="fold")
    return table


def print_table(console: Console, table: Table) -> None:
    """Print `table` without cutting a cell. If folding is not enough, its lines are longer."""
    natural = console.measure(table, options=console.options.update_width(_UNLIMITED)).maximum
    needed, width = natural - sum(map(_slack, table.columns)), console.width
    console.width = max(width, needed)
    try:
        console.print(table)
    finally:
        console.width = width


def _slack(column: Column) -> int:
    """How much narrower the column gets when it is folded."""
    if column.no_wrap:
        return 0
    widest = max((cell_len(str(cell)) for cell in column.cells), default=0)
    return max(0, widest - max(_FOLDED_WIDTH_MIN, len(str(column.header))))
