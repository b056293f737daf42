"""`replog compose`: operate the Docker Compose cluster of the current directory."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from typing import Annotated, Final

import typer

from replog.cli import values
from replog.cli.groups import Commands
from replog.deploy import backups, env_file, layout, project_name, recovery, scaling, start_lock
from replog.deploy.cluster import FIVE, THREE, Cluster, operating
from replog.deploy.host import Failure, Host
from replog.deploy.hosts import inventory, ssh
from replog.deploy.hosts import move as hosts_move
from replog.deploy.hosts import start as hosts_start
from replog.deploy.hosts.cluster import SeveralHosts
from replog.deploy.hosts.replacement import replace_host
from replog.deploy.one_host import OneHost
from replog.deploy.repack import write_wheel
from replog.deploy.upgrade import upgrade as upgrade_nodes

_PASSING_ON: Final = {"ignore_unknown_options": True}
_PROGRAM: Final = "replog compose"
_NO_HOSTS: Final = "this cluster has no hosts; name them with: replog init --hosts A,B,C"

app = Commands(
    name="compose",
    help="Operate the Docker Compose cluster of the current directory.\n\n"
    f"If there is a {inventory.FILE}, the commands act on those hosts, and otherwise on this machine.",
)


def _check_directory(cluster: Cluster) -> None:
    host = cluster.host
    layout.check_env_files(host, ".")
    if not cluster.is_generated and (homes := layout.homes(host)):
        raise Failure(f"run this in the directory {' or '.join(homes)}")
    if not (any(map(host.real_path, layout.COMPOSE_FILES)) or env_file.setting(host, "COMPOSE_FILE")):
        raise Failure("this directory has no compose file; `replog init` writes one")
    if isinstance(cluster, SeveralHosts) and not all(map(host.real_path, (layout.SECRETS, inventory.COMPOSE_FILE))):
        raise Failure("run `replog init` in this clone first")


@contextmanager
def _exiting() -> Iterator[None]:
    try:
        yield
    except Failure as failure:
        if str(failure):
            Host().say(f"{_PROGRAM}: {failure}", stderr=True)
        raise typer.Exit(failure.exit_code) from None


@contextmanager
def _one_host() -> Iterator[OneHost]:
    with _exiting(), operating(OneHost(Host(), _PROGRAM)) as cluster:
        _check_directory(cluster)
        yield cluster


@contextmanager
def _hosts() -> Iterator[SeveralHosts]:
    with _exiting():
        if (listed := inventory.read()) is None:
            homes = [home for home in layout.homes(Host()) if Path(home, inventory.FILE).exists()]
            raise Failure(f"run this in the directory {' or '.join(homes)}" if homes else _NO_HOSTS)
        with operating(SeveralHosts(Host(), _PROGRAM, listed)) as cluster:
            _check_directory(cluster)
            yield cluster


@contextmanager
def _cluster() -> Iterator[Cluster]:
    with _hosts() if Path(inventory.FILE).exists() else _one_host() as cluster:
        yield cluster


def _services() -> list[str]:
    """Return the directories of the project's services, or else the current one."""
    return layout.homes(Host()) or ["."]


def _services_on_hosts() -> dict[str, inventory.Inventory]:
    with _exiting():
        if not (found := {home: listed for home in _services() if (listed := inventory.read(home)) is not None}):
            raise Failure(_NO_HOSTS)
        return found


@contextmanager
def _in_service(home: str) -> Iterator[None]:
    if len(_services()) > 1:
        Host().say(f"==== {layout.app_of(Host(), home)} in {home}")
    with chdir(home):
        yield


def _for_all_services(work: Callable[[Cluster], None]) -> None:
    """A failure in one service, as from a dead host, does not keep the others from their turn."""
    codes = []
    for home in _services():
        try:
            with _in_service(home), _cluster() as cluster:
                work(cluster)
        except typer.Exit as failure:
            codes.append(failure.exit_code)
    if codes:
        raise typer.Exit(codes[0])


def _pack_replog(cluster: Cluster) -> None:
    if cluster.is_generated:
        write_wheel(Path(layout.WHEELS))


@app.command()
def up(
    empty: Annotated[
        bool, typer.Option("--empty", help="Found a cluster on the hosts although this machine has one with data.")
    ] = False,
) -> None:
    """Start the nodes of every service, and wait until they are ready.

    Nodes that run are left as they are, so use `upgrade` to deploy a change. On several hosts, this
    founds a cluster only if all of them respond and none has its data.
    """

    def start(cluster: Cluster) -> None:
        if isinstance(cluster, SeveralHosts):
            _pack_replog(cluster)
            hosts_start.up(cluster, may_be_empty=empty)
        elif isinstance(cluster, OneHost):
            cluster.start_all()

    _for_all_services(start)


@app.command()
def upgrade(
    no_build: Annotated[bool, typer.Option("--no-build", help="Use the image as it is.")] = False,
    no_check: Annotated[
        bool,
        typer.Option("--no-check", help="Deploy even if `replog check` rejects the application, or a voter is stuck."),
    ] = False,
) -> None:
    """Deploy new code and settings, one node at a time.

    In a project from `replog init`, the new image also gets the replog that runs this command. The
    settings and the code are checked before any node changes. Several services take turns.
    """
    for home in _services():
        with _in_service(home), _cluster() as cluster:
            if not no_build:
                _pack_replog(cluster)
            upgrade_nodes(cluster, builds=not no_build, checks=not no_check)


@app.command()
def build() -> None:
    """Build the image without restarting a node, so that a restore gets the present code."""
    with _cluster() as cluster:
        cluster.claim(needs_all=True)
        _pack_replog(cluster)
        cluster.build()


@app.command()
def scale(
    size: Annotated[str, typer.Argument(metavar="NODES", parser=values.choice(("3", "5")), help="3 or 5.")],
    hosts: Annotated[
        str, typer.Option("--hosts", metavar="D,E", help="The two new machines, if the cluster has several hosts.")
    ] = "",
) -> None:
    """Add or remove node4 and node5. The other nodes keep running."""
    if not hosts:
        with _cluster() as cluster:
            scaling.scale(cluster, int(size))
        return
    with _hosts() as several:
        machines = ssh.machines_from(hosts)
        if int(size) != len(FIVE) or len(machines) != len(FIVE) - len(THREE):
            raise Failure("--hosts takes the two machines that `scale 5` adds")
        added = dict(zip(FIVE[len(THREE) :], machines, strict=True))
        if any(several.inventory.machines.get(node, machine) != machine for node, machine in added.items()):
            raise Failure(f"node4 and node5 already have other hosts; to change one, run: {_PROGRAM} replace OLD NEW")
        several.claim()
        several.assign(added)
        scaling.scale(several, len(FIVE))


@app.command()
def replace(
    old: Annotated[str, typer.Argument(metavar="OLD", parser=values.word, help="A host, or the id of its node.")],
    new: Annotated[
        str,
        typer.Argument(
            metavar="NEW",
            parser=values.word,
            help="[USER@]HOST[:PORT][=ADDRESS]. It may be OLD after a reinstallation.",
        ),
    ],
) -> None:
    """Move the nodes of a host, which may be dead, to a new one. The cluster keeps serving.

    The former host's key is revoked. If the command is interrupted, repeat it.
    """
    services = _services_on_hosts()
    with _exiting():
        machine = ssh.machine_from(new)
    affected = [home for home, each in services.items() if each.node_called(old) or machine in each.machines.values()]
    for home in affected or services:
        with _in_service(home), _hosts() as cluster:
            replace_host(cluster, old, machine)


@app.command()
def move() -> None:
    """Move the cluster on this machine, with its data and its CA, to the hosts.

    Calls fail while the data is copied, and no write is lost. If it is interrupted, repeat it.
    """
    for home in _services_on_hosts():
        with _in_service(home), _hosts() as cluster:
            _pack_replog(cluster)
            hosts_move.move(cluster, OneHost(cluster.host, _PROGRAM))


@app.command()
def certificates(
    new_ca: Annotated[
        bool,
        typer.Option(
            "--new-ca",
            help="Replace the lost CA of a cluster on several hosts. Every client then needs a new certificate.",
        ),
    ] = False,
) -> None:
    """Renew the certificates that are due, and tell the nodes of revoked ones. No node restarts."""

    def renew(cluster: Cluster) -> None:
        cluster.claim()
        if isinstance(cluster, SeveralHosts):
            cluster.renew_certificates()
        else:
            cluster.issue_certificates()

    if new_ca:
        with _hosts() as several:
            several.claim()
            several.replace_authority()
    else:
        _for_all_services(renew)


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
    file on this machine. With several hosts, /backups and other paths are on this machine.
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
    """Abandon an unfinished recovery, restore or move. Empty nodes can then found a new cluster."""
    with _cluster() as cluster:
        if isinstance(cluster, SeveralHosts):
            cluster.claim(ends_move=True)
            if cluster.is_moving():
                hosts_move.abandon(cluster, OneHost(cluster.host, _PROGRAM))
                return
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
    with _one_host() as cluster:
        project_name.setup(cluster, name or "")
