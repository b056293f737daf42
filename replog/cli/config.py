"""`replog config`: validate a node's configuration without starting the node."""

from __future__ import annotations

import os
from typing import Annotated

import typer

from replog.cli import values
from replog.cli.groups import Commands
from replog.cli.output import JSON_OPTION, print_result, say
from replog.server.config_file import effective_values, load, render
from replog.server.process import UNKNOWN_VARIABLE, check, ignored_variables
from replog.validation import app_settings

app = Commands(name="config", help="Check a node's configuration.")


@app.command(name="check")
def check_command(
    file: Annotated[
        str | None,
        typer.Argument(
            metavar="[FILE]",
            parser=values.path,
            help="TOML configuration file. REPLOG_* environment variables override it, as for `serve`.",
        ),
    ] = None,
    config_file: Annotated[str | None, typer.Option("--config", parser=values.path, help="The same as FILE.")] = None,
    skip_certificates: Annotated[
        bool,
        typer.Option(
            "--skip-certificates",
            help="For another machine: skip the certificates, backup credentials and data directory.",
        ),
    ] = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Validate a configuration, and print the effective value of every setting.

    This runs the validation of `serve`, which imports the state machine and reads the certificates.
    It writes nothing and uses no network, so it is safe beside a running node. Exits with 2 if
    something is wrong.
    """
    if file is not None and config_file not in (None, file):
        raise typer.BadParameter("pass either FILE or --config, not both")
    configuration = load(config_file if file is None else file, os.environ)
    of_app = check(configuration, reads_certificates=not skip_certificates)
    for warning in (*ignored_variables(configuration), *map(UNKNOWN_VARIABLE.format, of_app.unknown_variables())):
        say(f"warning: {warning}", stderr=True)
    settings = effective_values(configuration)
    if app_values := of_app.effective_values():
        settings[app_settings.SECTION] = app_values
    print_result(as_json, settings, *render(settings).splitlines())
