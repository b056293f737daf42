"""The commands of `replog`, and their exit codes. The program begins in `replog_program`.

::

    0    done; all is well
    1    it could not be done, the answer is no, or damage was found
    2    wrong usage or input: nothing was done
    130  ended by ctrl-C

Each module of commands has a function ``register(app)`` that adds them. `MODULES` lists them.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.metadata import version
from typing import TYPE_CHECKING, Final

import typer

from replog.cli.exit_codes import EXIT_DAMAGE, EXIT_INTERRUPTED, EXIT_USAGE, NegativeAnswer
from replog.cli.output import say
from replog.compat.imports import old_names
from replog.errors import CallerError, DirectoryExposed, DirectoryLocked, ReplogError, WalExists, WalMissing
from replog.validation.arguments import WrongArgument

MODULES: Final = (
    "replog.cli.serve",
    "replog.cli.up",
    "replog.cli.cert",
    "replog.cli.kv",
    "replog.cli.etcd",
    "replog.cli.cluster.commands",
    "replog.cli.wal.commands",
)
"""Modules with a ``register(app: typer.Typer) -> None``."""

_ABOUT: Final = "A replicated log: its nodes, its key-value store, its write-ahead log."


def make_app(word: str = "") -> typer.Typer:
    """The command line.

    `word`: the first argument. If a module has its name, only that one is imported, so that a node
    starts sooner.
    """
    app = typer.Typer(
        name="replog",
        help=_ABOUT,
        no_args_is_help=True,
        rich_markup_mode=None,
        epilog="Start with `replog up`. In another terminal, in the same directory, `replog kv put`, "
        "`replog status` and the others find that cluster.",
    )

    def show_version(asked: bool) -> None:
        if asked:
            say(f"replog {version('replog')}")
            raise typer.Exit

    @app.callback()  # without it, an app of one command would not expect its name
    def _options(
        _version: bool = typer.Option(
            False, "--version", callback=show_version, is_eager=True, help="Print the version and end."
        ),
    ) -> None:
        pass

    for module in [module for module in MODULES if word in module.split(".")] or MODULES:
        import_module(module).register(app)
    return app


def run(arguments: Sequence[str], *, imported: Callable[[], None] = lambda: None) -> int:
    """Run one command line; returns the exit code. Errors are one line on stderr.

    `imported` is called once all modules are there, before the command begins.
    """
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # its own lines; what went wrong is in our error
    app = make_app(arguments[0] if arguments else "")

    command = typer.main.get_command(app)
    try:
        imported()
        code = command.main(list(arguments), prog_name="replog", standalone_mode=False)
    except typer.Abort:
        return _say("aborted, nothing was changed", EXIT_DAMAGE)
    except BrokenPipeError:
        # The reader of our output has gone. Python would complain once more when it flushes at
        # exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_DAMAGE
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED  # who pressed ctrl-C knows it
    except NegativeAnswer as error:
        return _say(str(error), EXIT_DAMAGE)
    except (CallerError, WrongArgument, WalMissing, WalExists, DirectoryLocked, DirectoryExposed) as error:
        return _say(str(error), EXIT_USAGE)
    except ReplogError as error:
        return _say(f"{error} ({type(error).__name__})", EXIT_DAMAGE)
    except OSError as error:
        return _say(f"{error.filename or 'input'}: {error.strerror or error}", EXIT_USAGE)
    except Exception as error:
        if not is_usage_error(error):
            raise
        return say_usage_error(error)
    return code if isinstance(code, int) else 0


def is_usage_error(error: Exception) -> bool:
    """Whether typer raised it for the arguments. Its versions keep the class in other modules."""
    return isinstance(error, next(base for base in typer.BadParameter.__mro__ if base.__name__ == "ClickException"))


def say_usage_error(error: Exception) -> int:
    """One line for what typer found wrong with the arguments; its help where none were given."""
    context = getattr(error, "ctx", None)
    message = str(getattr(error, "format_message", error.__str__)())
    if type(error).__name__ == "NoArgsIsHelpError":
        for line in message.splitlines():
            say(line, stderr=True)
        return EXIT_USAGE
    message = message.replace(" Value error, ", " ")  # pydantic's own words, which typer shows
    path = getattr(context, "command_path", "replog") if context is not None else "replog"
    return _say(f"{' '.join(message.split())} (see {path} --help)", EXIT_USAGE)


def _say(message: str, code: int) -> int:
    say(f"replog: {message}", stderr=True)
    return code


if not TYPE_CHECKING:
    __getattr__ = old_names(__name__)
