"""`replog compose`: operate the Docker Compose cluster of the current directory."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Final

import typer

from replog.cli import values
from replog.cli.groups import Commands
from replog.deploy import backups, env_file, layout, project_name, recovery, scaling, start_lock
from replog.deploy.cluster import FIVE, Cluster, operating
from replog.deploy.host import Failure, Host
from replog.deploy.one_host import OneHost
from replog.deploy.repack import write_wheel
from replog.deploy.upgrade import upgrade as upgrade_nodes

_PASSING_ON: Final = {"ignore_unknown_options": True}

app = Commands(name="compose", help="Operate the Docker Compose cluster of the current directory.")


def _check_directory(cluster: Cluster) -> None:
    host = cluster.host
    if not cluster.is_generated and layout.generated_compose_file(host, layout.SUBDIRECTORY):
        raise Failure(f"run this in the directory {layout.SUBDIRECTORY}")
    if not (any(map(host.real_path, layout.COMPOSE_FILES)) or env_file.setting(host, "COMPOSE_FILE")):
        raise Failure("this directory has no compose file; `replog init` writes one")


@contextmanager
def _cluster() -> Iterator[OneHost]:
    try:
        with operating(OneHost(Host(), "replog compose")) as cluster:
            _check_directory(cluster)
            yield cluster
    except Failure as failure:
        raise typer.Exit(failure.exit_code) from None


@app.command()
def upgrade(
    no_build: Annotated[bool, typer.Option("--no-build", help="Use the image as it is.")] = False,
    no_check: Annotated[
        bool, typer.Option("--no-check", help="Deploy even if `replog check` rejects the application.")
    ] = False,
) -> None:
    """Deploy new code and settings, one node at a time.

    In a project from `replog init`, the new image also gets the replog that runs this command. The
    settings and the code are checked before any node changes.
    """
    with _cluster() as cluster:
        if cluster.is_generated and not no_build:
            write_wheel(Path(layout.WHEELS))
        upgrade_nodes(cluster, builds=not no_build, checks=not no_check)


@app.command()
def scale(
    size: Annotated[str, typer.Argument(metavar="NODES", parser=values.choice(("3", "5")), help="3 or 5.")],
) -> None:
    """Add or remove node4 and node5. The other nodes keep running."""
    with _cluster() as cluster:
        scaling.scale(cluster, int(size))


@app.command(context_settings=_PASSING_ON)
def backup(
    command: Annotated[
        str,
        typer.Argument(
            metavar="COMMAND",
            parser=values.choice(("create", "list", "log", "verify")),
            help="create, list, log or verify.",
        ),
    ],
    arguments: Annotated[
        list[str], typer.Argument(metavar="ARGUMENT...", help="That command's arguments and options.")
    ],
) -> None:
    """Run a command of `replog backup` in a node's container.

    Paths are inside the container, where the backups are in /backups. --identity can also name a
    file on this machine.
    """
    with _cluster() as cluster:
        backups.backup(cluster, command, arguments)


@app.command(context_settings=_PASSING_ON)
def restore(
    arguments: Annotated[
        list[str],
        typer.Argument(
            metavar="SOURCE [OPTION]...", help="A backup such as /backups, and options of `replog backup restore`."
        ),
    ],
    no_check: Annotated[
        bool, typer.Option("--no-check", help="Do not first try whether your code can replay the backup.")
    ] = False,
) -> None:
    """Replace all data with a backup. Every later write is undone.

    The backup is verified before any node stops. --identity can name a file on this machine.
    """
    with _cluster() as cluster:
        recovery.restore(cluster, [*arguments, *(["--no-check"] if no_check else [])])


@app.command()
def recover(
    node: Annotated[
        str | None, typer.Argument(metavar="[NODE]", parser=values.choice(FIVE), help="The node with the newest log.")
    ] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Accept that acknowledged writes can be lost.")] = False,
) -> None:
    """Continue from one node after a majority is lost for good.

    Without NODE, this stops all nodes and describes their logs.
    """
    if yes != (node is not None):
        raise typer.BadParameter("NODE and --yes go together, because a recovery can lose acknowledged writes")
    with _cluster() as cluster:
        if node is None:
            recovery.show_logs(cluster)
        else:
            recovery.recover(cluster, node)


@app.command()
def unlock() -> None:
    """Abandon an unfinished recovery or restore. Empty nodes can then found a new cluster."""
    with _cluster() as cluster:
        start_lock.abandon(cluster)


@app.command()
def keygen(file: Annotated[str, typer.Argument(metavar="FILE", parser=values.path, help="A new file.")]) -> None:
    """Write a private backup key that git and the image ignore, and print its public key."""
    with _cluster() as cluster:
        backups.keygen(cluster, Path(file).as_posix())


@app.command()
def page() -> None:
    """Serve the status page to a browser on this machine, until Ctrl-C."""
    with _cluster() as cluster:
        cluster.serve_status_page()


@app.command()
def setup(
    name: Annotated[
        str | None,
        typer.Argument(metavar="[NAME]", parser=values.word, help="Default: this directory's project, or a new one."),
    ] = None,
) -> None:
    """Record this directory's Compose project in .env. `replog init` does that too."""
    with _cluster() as cluster:
        project_name.setup(cluster, name or "")
