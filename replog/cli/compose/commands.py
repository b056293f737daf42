"""`replog compose`: operate the Docker Compose cluster of the current directory."""

from __future__ import annotations

from contextlib import closing, nullcontext
from pathlib import Path
from typing import Annotated, Final

import typer

from replog.cli import values
from replog.cli.compose.history_table import print_history
from replog.cli.compose.targets import EnvironmentFirst, Targets
from replog.cli.groups import Commands
from replog.cli.output import JSON_OPTION
from replog.deploy import backups, first_start, layout, local_authority, project_name, recovery, scaling, start_lock
from replog.deploy.cluster import FIVE, THREE, Cluster
from replog.deploy.history import History
from replog.deploy.host import Failure
from replog.deploy.hosts import move as hosts_move
from replog.deploy.hosts import ssh
from replog.deploy.hosts import start as hosts_start
from replog.deploy.hosts.catch_up import at_current_release
from replog.deploy.hosts.cluster import SeveralHosts
from replog.deploy.hosts.environment import DEFAULT
from replog.deploy.hosts.replacement import replace_host
from replog.deploy.logs import show_logs, show_release
from replog.deploy.one_host import OneHost
from replog.deploy.release import build_for_restore
from replog.deploy.release_secrets import Confirmed
from replog.deploy.repack import write_wheel
from replog.deploy.rollback import rollback as roll_back
from replog.deploy.upgrade import upgrade as upgrade_nodes

_PASSING_ON: Final = {"ignore_unknown_options": True}
_Without = Annotated[
    list[str] | None,
    typer.Option(
        "--without",
        metavar="HOST",
        parser=values.word,
        help="Leave out this host or node, which is down, broken or stuck. Writes may then pause. May be repeated.",
    ),
]
_NoCheck = Annotated[
    bool,
    typer.Option(
        "--no-check", help="Deploy even if `replog check` rejects the application, or the backup refuses the secrets."
    ),
]
_Discard = Annotated[
    list[str] | None,
    typer.Option(
        "--discard",
        metavar="PATH",
        parser=values.word,
        help="Confirm the deletion of stored values that the code lacks, such as Shop.promos. May be repeated.",
    ),
]
_Verbose = Annotated[bool, typer.Option("--verbose", help="Show the output of the build and of Compose.")]

app = Commands(
    name="compose",
    cls=EnvironmentFirst,
    help="Operate the Docker Compose cluster of the current directory.\n\n"
    f"If there is a {DEFAULT.inventory_file}, the commands act on those hosts, and otherwise on this machine.",
)


@app.callback()
def _select(
    context: typer.Context,
    name: Annotated[
        str | None,
        typer.Option(
            "--env", metavar="NAME", parser=values.word, help="Act on the hosts of this environment, such as staging."
        ),
    ] = None,
) -> None:
    context.obj = Targets(name)


def _targets(context: typer.Context) -> Targets:
    assert isinstance(context.obj, Targets)
    return context.obj


def _pack_replog(cluster: Cluster) -> None:
    if cluster.is_generated:
        write_wheel(Path(layout.WHEELS))


def _require_history(cluster: Cluster) -> None:
    if not cluster.is_generated:
        raise Failure("only a project from `replog init` records its releases")


@app.command()
def up(
    context: typer.Context,
    empty: Annotated[
        bool, typer.Option("--empty", help="Found a cluster on the hosts although this machine has one with data.")
    ] = False,
    verbose: _Verbose = False,
) -> None:
    """Start the nodes and the application of every service, and wait until they are healthy.

    Nodes that run are left as they are, so use `upgrade` to deploy a change. On several hosts, this
    founds a cluster only if all of them respond and none has its data.
    """

    def start(cluster: Cluster) -> None:
        cluster.is_verbose = verbose
        if isinstance(cluster, SeveralHosts):
            _pack_replog(cluster)
            hosts_start.up(cluster, may_be_empty=empty)
        elif isinstance(cluster, OneHost):
            first_start.up(cluster)

    _targets(context).for_all_services(start)


@app.command()
def upgrade(
    context: typer.Context,
    no_build: Annotated[bool, typer.Option("--no-build", help="Use the image as it is.")] = False,
    no_check: _NoCheck = False,
    without: _Without = None,
    discard: _Discard = None,
    remove_secret: Annotated[
        list[str] | None,
        typer.Option("--remove-secret", metavar="NAME", parser=values.word, help="Remove a secret. May be repeated."),
    ] = None,
    reuse_secret: Annotated[
        list[str] | None,
        typer.Option(
            "--reuse-secret",
            metavar="NAME",
            parser=values.word,
            help="Deploy the file's value of a secret although a release has replaced or removed it. May be repeated.",
        ),
    ] = None,
    verbose: _Verbose = False,
) -> None:
    """Deploy new code, settings and secrets to the nodes, and then to the application.

    In a project from `replog init`, the new image also gets the replog that runs this command. The
    settings and the code are checked before any container changes, and the nodes restart one at a
    time. Several services take turns, except with an option that names data or a secret: run that
    in the directory of one service.
    """
    targets, is_confirming = _targets(context), bool(discard or remove_secret or reuse_secret)
    for home in ["."] if is_confirming and len(targets.services()) > 1 else targets.services():
        with targets.in_service(home), targets.cluster(without or []) as cluster:
            if is_confirming:
                _require_history(cluster)
            cluster.is_verbose, cluster.discard = verbose, ",".join(discard or ())
            if not no_build:
                _pack_replog(cluster)
            confirmed = Confirmed(removed=remove_secret or (), reused=reuse_secret or ())
            upgrade_nodes(cluster, confirmed, builds=not no_build, checks=not no_check)


@app.command()
def rollback(
    context: typer.Context,
    release: Annotated[
        int | None,
        typer.Argument(metavar="[RELEASE]", min=1, help="A number from `history`. Default: the former release."),
    ] = None,
    no_check: _NoCheck = False,
    without: _Without = None,
    discard: _Discard = None,
    verbose: _Verbose = False,
) -> None:
    """Return the application, and then the nodes, to an earlier release, without a build.

    A release is an image with its settings, secrets and compose files. It is checked against the
    data as in an upgrade. With several services, run this in the directory of one.
    """
    with _targets(context).cluster(without or []) as cluster:
        _require_history(cluster)
        cluster.is_verbose, cluster.discard = verbose, ",".join(discard or ())
        roll_back(cluster, release, checks=not no_check)


@app.command()
def history(context: typer.Context, as_json: bool = JSON_OPTION) -> None:
    """List the releases and the restores, each with its commit, and who deployed it and when."""
    with _targets(context).cluster() as cluster:
        _require_history(cluster)
        cluster.skip_broken_hosts()
        recorded = History(cluster) if cluster.has_containers() else None
        kept = {digest for store in cluster.image_stores() for digest in store.kept()} if recorded else set()
    print_history(recorded.releases if recorded else [], kept, as_json=as_json)


@app.command()
def logs(
    context: typer.Context,
    names: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[NAME]...",
            parser=values.word,
            help="Nodes, their hosts, or the application's services. Default: all.",
        ),
    ] = None,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep showing new lines, also through a deployment, until Ctrl-C.")
    ] = False,
    tail: Annotated[
        int | None, typer.Option("--tail", "-n", metavar="LINES", min=0, help="Only this many last lines of each log.")
    ] = None,
    since: Annotated[
        str, typer.Option("--since", metavar="TIME", help="Only lines since a time, or of a period such as 10m.")
    ] = "",
    release: Annotated[
        int | None,
        typer.Option("--release", metavar="NUMBER", min=1, help="The logs of this release, even after its rollback."),
    ] = None,
) -> None:
    """Show the logs of the nodes and of the application together, ordered by time."""
    if release is not None and (follow or since):
        raise typer.BadParameter("--release takes neither --follow nor --since")
    with _targets(context).cluster() as cluster:
        if release is None:
            show_logs(cluster, names or (), tail=tail, since=since, follows=follow)
        else:
            _require_history(cluster)
            cluster.skip_broken_hosts()
            show_release(cluster, release, names or (), tail=tail)


@app.command()
def build(context: typer.Context, without: _Without = None, verbose: _Verbose = False) -> None:
    """Build the image without restarting a node, so that a restore gets the present code."""
    with _targets(context).cluster(without or []) as cluster:
        cluster.is_verbose = verbose
        cluster.claim()
        _pack_replog(cluster)
        build_for_restore(cluster)


@app.command()
def scale(
    context: typer.Context,
    size: Annotated[str, typer.Argument(metavar="NODES", parser=values.choice(("3", "5")), help="3 or 5.")],
    hosts: Annotated[
        str, typer.Option("--hosts", metavar="D,E", help="The two new machines, if the cluster has several hosts.")
    ] = "",
) -> None:
    """Add or remove node4 and node5. The other nodes keep running."""
    if not hosts:
        with (
            _targets(context).cluster() as cluster,
            at_current_release(cluster) if isinstance(cluster, SeveralHosts) else nullcontext(),
        ):
            scaling.scale(cluster, int(size))
        return
    with _targets(context).hosts() as several:
        machines = ssh.machines_from(hosts)
        if int(size) != len(FIVE) or len(machines) != len(FIVE) - len(THREE):
            raise Failure("--hosts takes the two machines that `scale 5` adds")
        added = dict(zip(FIVE[len(THREE) :], machines, strict=True))
        if any(several.inventory.machines.get(node, machine) != machine for node, machine in added.items()):
            raise Failure(
                f"node4 and node5 already have other hosts; to change one, run: {several.program} replace OLD NEW"
            )
        with at_current_release(several):
            several.assign(added)
            scaling.scale(several, len(FIVE))


@app.command()
def replace(
    context: typer.Context,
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
    services = _targets(context).services_on_hosts()
    with _targets(context).exiting():
        machine = ssh.machine_from(new)
    affected = [home for home, each in services.items() if each.node_called(old) or machine in each.machines.values()]
    for home in affected or services:
        with _targets(context).in_service(home), _targets(context).hosts() as cluster:
            replace_host(cluster, old, machine)


@app.command()
def move(context: typer.Context) -> None:
    """Move the cluster on this machine, with its data and its CA, to the hosts.

    Calls fail while the data is copied, and no write is lost. If it is interrupted, repeat it.
    """
    if _targets(context).environment.name:
        raise typer.BadParameter("a cluster moves only to the default hosts; give an environment data with `restore`")
    for home in _targets(context).services_on_hosts():
        with _targets(context).in_service(home), _targets(context).hosts() as cluster:
            _pack_replog(cluster)
            with closing(_targets(context).on_this_machine()) as source:
                hosts_move.move(cluster, source)


@app.command()
def certificates(
    context: typer.Context,
    add_ca: Annotated[
        bool,
        typer.Option(
            "--add-ca",
            help="Replace the CA of a cluster on several hosts, even a lost one. The former certificates stay valid "
            "until --drop-old-ca.",
        ),
    ] = False,
    drop_old_ca: Annotated[
        bool, typer.Option("--drop-old-ca", help="Stop trusting the CA that --add-ca has replaced.")
    ] = False,
    new_ca: Annotated[
        bool,
        typer.Option(
            "--new-ca",
            help="Replace a CA whose key has leaked or, on one host, is lost. This cuts off every client that has a"
            " certificate.",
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

    if add_ca + drop_old_ca + new_ca > 1:
        raise typer.BadParameter("--add-ca, --drop-old-ca and --new-ca exclude each other")
    if not (add_ca or drop_old_ca or new_ca):
        _targets(context).for_all_services(renew)
        return
    with _targets(context).cluster() as cluster:
        if isinstance(cluster, SeveralHosts):
            _replace_ca_of_hosts(cluster, add_ca=add_ca, drop_old_ca=drop_old_ca)
        elif new_ca:
            local_authority.replace(cluster)
        else:
            raise Failure(
                "this option is for several hosts. On one host, replace a lost CA with --new-ca. To replace a CA that"
                " you still have without cutting off its clients, rotate it:"
                f" {cluster.compose_name} run --rm -T certificates 'replog cert rotate'"
            )


def _replace_ca_of_hosts(cluster: SeveralHosts, *, add_ca: bool, drop_old_ca: bool) -> None:
    cluster.claim()
    present, link = cluster.certificates_of_majority(), cluster.environment.link
    if add_ca:
        present.add_authority()
        cluster.host.say(
            f"The nodes trust a new CA and the former one. Keep a copy of {link}/certificates/authority.\n"
            "Give your teammates that directory; replog 0.17 with the former one would undo this change.\n"
            f"Copy each client's directory in {link}/certificates to its application again. For a client that has"
            f" none there, run: replog cert client NAME --role writer --dir {link}\n"
            f"Then end the overlap with: {cluster.program} certificates --drop-old-ca"
        )
    elif drop_old_ca:
        present.drop_superseded()
        cluster.host.say(
            "The nodes trust only the present CA. Clients with its certificates keep working, but trust the former CA"
            " too until they get their directory again."
        )
    else:
        present.replace_authority()
        cluster.host.say("The nodes have a new CA. Give every client a new certificate.")
    if cluster.problems:
        cluster.warn(f"warning: when {', '.join(cluster.problems)} is back, run: {cluster.program} certificates")


@app.command(context_settings=_PASSING_ON)
def backup(
    context: typer.Context,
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
    with _targets(context).cluster() as cluster:
        cluster.skip_broken_hosts()
        if isinstance(cluster, SeveralHosts):  # the credentials may be only on the hosts
            cluster.use(History(cluster).files_of_clone())
        backups.backup(cluster, command, arguments)


@app.command(context_settings=_PASSING_ON)
def restore(
    context: typer.Context,
    arguments: Annotated[
        list[str],
        typer.Argument(
            metavar="SOURCE [OPTION]...", help="A backup such as /backups, and options of `replog backup restore`."
        ),
    ],
    no_check: Annotated[
        bool, typer.Option("--no-check", help="Do not first try whether your code can replay the backup.")
    ] = False,
    without: _Without = None,
) -> None:
    """Replace all data with a backup. Every later write is undone.

    The backup is verified before any node stops. --identity can name a file on this machine.
    """
    with _targets(context).cluster(without or []) as cluster:
        if without and not isinstance(cluster, SeveralHosts):
            raise Failure("--without is for several hosts; on one, a restore resets every node")
        recovery.restore(cluster, [*arguments, *(["--no-check"] if no_check else [])])


@app.command()
def recover(
    context: typer.Context,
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
    with _targets(context).cluster() as cluster:
        if node is None:
            recovery.show_logs(cluster)
        else:
            recovery.recover(cluster, node)


@app.command()
def unlock(context: typer.Context) -> None:
    """Abandon an unfinished recovery, restore or move. Empty nodes can then found a new cluster."""
    with _targets(context).cluster() as cluster:
        if isinstance(cluster, SeveralHosts):
            cluster.claim(ends_move=True)
            if cluster.is_moving():
                with closing(_targets(context).on_this_machine()) as source:
                    hosts_move.abandon(cluster, source)
                return
        start_lock.abandon(cluster)


@app.command()
def keygen(
    context: typer.Context, file: Annotated[str, typer.Argument(metavar="FILE", parser=values.path, help="A new file.")]
) -> None:
    """Write a private backup key that git and the image ignore, and print its public key."""
    with _targets(context).cluster() as cluster:
        backups.keygen(cluster, Path(file).as_posix())


@app.command()
def page(context: typer.Context) -> None:
    """Serve the status page to a browser on this machine, until Ctrl-C."""
    with _targets(context).cluster() as cluster:
        cluster.serve_status_page()


@app.command()
def setup(
    context: typer.Context,
    name: Annotated[
        str | None,
        typer.Argument(metavar="[NAME]", parser=values.word, help="Default: this directory's project, or a new one."),
    ] = None,
) -> None:
    """Record this directory's Compose project in .env. `replog init` does that too."""
    with _targets(context).one_host() as cluster:
        project_name.setup(cluster, name or "")
