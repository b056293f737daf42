"""Command dispatch and exit codes of `replog`. The entry point is in `replog_program`.

::

    0    success
    1    the operation failed, its result is negative, or corruption was found
    2    invalid usage or input; nothing was changed
    130  interrupted by Ctrl-C

Each module in `MODULES` defines its commands as `app`. `_TASKS` groups them in the help.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Any, Final

import typer
from typer.core import TyperGroup

from replog.cli.exit_codes import EXIT_FAILURE, EXIT_INTERRUPTED, EXIT_USAGE, NegativeAnswer
from replog.cli.groups import Commands
from replog.cli.output import say
from replog.errors import CallerError, DirectoryExposed, DirectoryLocked, ReplogError, WalExists, WalMissing
from replog.validation.arguments import WrongArgument
from replog.version import __version__

MODULES: Final = (
    "replog.cli.serve",
    "replog.cli.up",
    "replog.cli.init",
    "replog.cli.compose.commands",
    "replog.cli.check",
    "replog.cli.accept",
    "replog.cli.config",
    "replog.cli.cert",
    "replog.cli.objects",
    "replog.cli.locks",
    "replog.cli.kv",
    "replog.cli.alarm",
    "replog.cli.sql",
    "replog.cli.events",
    "replog.cli.etcd",
    "replog.cli.cluster.commands",
    "replog.cli.backup",
    "replog.cli.wal.commands",
)

_ABOUT: Final = "Run and operate a Raft cluster, its key-value store and its write-ahead log."

_TASKS: Final = {
    "Start and deploy a cluster": ("up", "init", "compose", "serve", "config", "cert", "check"),
    "Read and write data": ("objects", "kv", "sql", "events", "etcd"),
    "Operate a cluster": ("status", "member", "transfer-leader", "alarm", "locks"),
    "Back up and restore": ("backup", "snapshot"),
    "Repair and recover": ("scrub", "accept", "reset", "moved", "recover", "wal"),
}
"""The headings of `replog --help`, and the commands under each."""


class _GroupedByTask(TyperGroup):
    """The top-level command, whose help has one list of commands for each task."""

    # The module of the context and the formatter differs between typer versions.
    def format_commands(self, ctx: Any, formatter: Any) -> None:  # noqa: ARG002 - typer's interface
        width = max(map(len, self.commands))  # aligns the summaries of all lists
        for task, names in _TASKS.items():
            # `make_app` may have loaded the commands of only one module.
            rows = [(name.ljust(width), self.commands[name].short_help) for name in names if name in self.commands]
            if rows:
                with formatter.section(task):
                    formatter.write_dl(rows)


def make_app(word: str = "") -> typer.Typer:
    """Build the command tree.

    `word` is the first argument. If it names a module, only that module is imported, which shortens
    startup.
    """
    app = Commands(
        name="replog",
        cls=_GroupedByTask,
        help=_ABOUT,
        epilog="Start a local cluster with `replog up`. Other commands, such as `replog kv put` and `replog "
        "status`, find it when you run them in the same directory.",
    )

    def show_version(requested: bool) -> None:
        if requested:
            say(f"replog {__version__}")
            raise typer.Exit

    @app.callback()  # without it, an app of one command would not expect its name
    def _options(
        _version: bool = typer.Option(
            False, "--version", callback=show_version, is_eager=True, help="Print the version and exit."
        ),
    ) -> None:
        pass

    for module in [module for module in MODULES if word in module.split(".")] or MODULES:
        app.add_typer(import_module(module).app)
    return app


def run(arguments: Sequence[str], *, imported: Callable[[], None] | None = None) -> int:
    """Run a command line and return its exit code. Errors are printed as one line on stderr.

    `imported` is called after all imports, before the command runs.
    """
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # gRPC's own log would duplicate our errors
    app = make_app(arguments[0] if arguments else "")

    command = typer.main.get_command(app)
    try:
        if imported is not None:
            imported()
        code = command.main(list(arguments), prog_name="replog", standalone_mode=False)
    except typer.Abort:
        return _fail("aborted, nothing was changed", EXIT_FAILURE)
    except BrokenPipeError:
        # The reader of our output has gone. Python would complain once more when it flushes at
        # exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_FAILURE
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED  # needs no message
    except NegativeAnswer as error:
        return _fail(str(error), EXIT_FAILURE)
    except (CallerError, WrongArgument, WalMissing, WalExists, DirectoryLocked, DirectoryExposed) as error:
        return _fail(str(error), EXIT_USAGE)
    except ReplogError as error:
        return _fail(f"{error} ({type(error).__name__})", EXIT_FAILURE)
    except OSError as error:
        return _fail(f"{error.filename or 'input'}: {error.strerror or error}", EXIT_USAGE)
    except Exception as error:
        if not is_usage_error(error):
            raise
        return print_usage_error(error)
    return code if isinstance(code, int) else 0


def is_usage_error(error: Exception) -> bool:
    """Whether `error` is a typer usage error. The class's module differs between typer versions."""
    return isinstance(error, next(base for base in typer.BadParameter.__mro__ if base.__name__ == "ClickException"))


def print_usage_error(error: Exception) -> int:
    """Print a usage error as one line, or the help if there were no arguments."""
    context = getattr(error, "ctx", None)
    message = str(getattr(error, "format_message", error.__str__)())
    if type(error).__name__ == "NoArgsIsHelpError":
        for line in message.splitlines():
            say(line, stderr=True)
        return EXIT_USAGE
    message = message.replace(" Value error, ", " ")  # pydantic's prefix, which typer passes on
    path = getattr(context, "command_path", "replog") if context is not None else "replog"
    return _fail(f"{' '.join(message.split())} (see {path} --help)", EXIT_USAGE)


def _fail(message: str, code: int) -> int:
    say(f"replog: {message}", stderr=True)
    return code
