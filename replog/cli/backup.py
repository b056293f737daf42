"""`replog backup`: create, list and verify backups."""

from __future__ import annotations

import typer

backup = typer.Typer(
    name="backup", help="Create, list, verify and restore backups.", no_args_is_help=True, rich_markup_mode=None
)


def register(root: typer.Typer) -> None:
    """Add `backup` to the command line."""
    root.add_typer(backup)
