"""`replog serve`: one node as a process."""

from __future__ import annotations

import os
from dataclasses import replace
from typing import Annotated

import typer

from replog.cli import values
from replog.server.config_file import load
from replog.server.process import run
from replog.server.state_machine import check_machine
from replog.system.ownership import keeping_owner


def register(root: typer.Typer) -> None:
    """Add `serve` to the command line."""
    root.command(short_help="Run one node until SIGTERM or ctrl-C.")(serve)


def serve(
    machine: Annotated[
        str | None,
        typer.Argument(
            metavar="MACHINE",
            parser=values.word,
            help="Your state machine as module:Class, also from the current directory. "
            "Default: kv, the key-value store.",
            show_default=False,
        ),
    ] = None,
    config: Annotated[
        str | None,
        typer.Option(
            "--config",
            parser=values.path,
            help="TOML file. Variables REPLOG_... override it, or replace it.",
            show_default=False,
        ),
    ] = None,
    certificates: Annotated[
        str | None,
        typer.Option(
            "--certificates",
            metavar="PATH",
            help="Directory with this node's certificate, as `replog cert node` makes it.",
            show_default=False,
        ),
    ] = None,
    insecure: Annotated[
        bool, typer.Option("--insecure", help="Speak plain text, on an address that only this machine reaches.")
    ] = False,
    insecure_anywhere: Annotated[
        bool,
        typer.Option(
            "--insecure-anywhere",
            help="With --insecure: also where other machines reach it. Whoever does can read and change everything.",
        ),
    ] = False,
) -> None:
    """Run one node until SIGTERM or ctrl-C.

    Exit code 0: it was stopped. 1: it failed while it ran. 2: it could not start, and nothing was
    changed.
    """
    if machine is not None:
        check_machine("MACHINE", machine)
    given = {
        "REPLOG_CERTIFICATES": certificates,
        "REPLOG_INSECURE": "true" if insecure else None,
        "REPLOG_INSECURE_ANYWHERE": "true" if insecure_anywhere else None,
    }
    configuration = load(config, {**os.environ, **{name: value for name, value in given.items() if value is not None}})
    if machine is not None:
        configuration = replace(configuration, process=replace(configuration.process, app=machine))
    with keeping_owner(configuration.node.directory):
        raise typer.Exit(run(configuration))
