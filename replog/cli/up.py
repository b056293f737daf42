"""`replog up`: run a local cluster, one process per node, with a live status table."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import time
from collections.abc import Container, Mapping, Sequence
from contextlib import ExitStack, suppress
from itertools import chain
from pathlib import Path
from typing import Annotated, Any

import typer
from rich.console import Group, RenderableType
from rich.live import Live
from rich.table import Table

from replog.backup.keys import parse_recipients
from replog.backup.location import parse_location
from replog.backup.store import open_store
from replog.cli import values
from replog.cli.backup_restore import (
    Force,
    KeyOptions,
    PointOptions,
    plan_of,
    require_machine,
    restore_local_nodes,
)
from replog.cli.clusters import ProjectCluster, started_by_up
from replog.cli.groups import Commands
from replog.cli.options import NODES_DEFAULT, BackupRecipients, Directory
from replog.cli.output import console, format_size, say
from replog.cli.rendering import ROLE_STYLES, styled
from replog.config import CertificateFiles
from replog.errors import ConfigError
from replog.net.scheduling import loop_factory, sleep_unless
from replog.restore import RestorePlan
from replog.security.discovery import DIRECTORY_DEFAULT, SERVICES_DIRECTORY
from replog.server.cluster_lock import lock_cluster
from replog.server.config_file import known_variables, load
from replog.server.local import CLUSTER_FILE, LocalCluster, LocalNode, NodeNotStarted
from replog.server.local_files import change_app, taken_port
from replog.server.local_ports import assign_service_ports
from replog.server.local_upgrade import upgrade_files
from replog.server.services import is_loaded_state_machine, split_services
from replog.server.state_machine import EVENTS, KEY_VALUE, MACHINE_HELP, SQL, check_machine, make_machine, split_list
from replog.system import platform
from replog.system.directories import relative_path
from replog.system.ownership import keeping_owner
from replog.text.escaping import quote
from replog.types import NodeId

REFRESH_SECONDS = 0.5
_RENEW_SECONDS = 24 * 3600.0


app = Commands()


@app.command(short_help="Run a local cluster and show its status.")
def up(
    machine: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[MACHINE]...",
            parser=values.word,
            help=f"{MACHINE_HELP} Default: what this directory has run, or kv.",
        ),
    ] = None,
    nodes: Annotated[int, typer.Option("--nodes", min=1, max=7, help="Number of nodes.")] = NODES_DEFAULT,
    directory: Directory = DIRECTORY_DEFAULT,
    port: Annotated[
        int, typer.Option("--port", min=0, max=64000, help="Port of the first node; 0: any free ports.")
    ] = 0,
    insecure: Annotated[
        bool, typer.Option("--insecure", help="Disable TLS. The nodes listen on loopback only.")
    ] = False,
    app: Annotated[
        str,
        typer.Option("--app", metavar="MODULE:CLASS", parser=values.word, help="Like MACHINE, separated by commas."),
    ] = "kv",
    backup_to: Annotated[
        str,
        typer.Option(
            "--backup-to",
            metavar="LOCATION",
            help="Folder or s3://BUCKET/PREFIX for continuous backup during this run.",
        ),
    ] = "",
    backup_recipient: BackupRecipients = None,
    restore: Annotated[
        str | None,
        typer.Option(
            "--restore", metavar="SOURCE", help="Start from a backup or an etcd snapshot; see `replog backup restore`."
        ),
    ] = None,
    point: PointOptions = PointOptions(),
    keys: KeyOptions = KeyOptions(),
    force: Force = False,
) -> None:
    """Run a local cluster, one process per node, and show its status. Ctrl-C shuts it down.

    Data persists between runs. The first run creates certificates, which commands in this directory
    use automatically.

    kv, sql, events and each StateMachine are a service each, and all replicated objects are one.
    Several services get a cluster each, in DIR/services, and a subfolder each of --backup-to.
    """
    if machine and app != "kv":
        raise typer.BadParameter("give either MACHINE or --app")
    names = machine or ([app] if app != "kv" else [])
    for part in (part for name in names for part in split_list(name)):
        check_machine("MACHINE" if machine else "--app", part.strip())
    if restore is None and (point != PointOptions() or force):
        raise typer.BadParameter("--backup, --to-index, --to-time and --force need --restore")
    if backup_to:
        open_store(parse_location("--backup-to", backup_to))  # report a mistake once, and not from each node
    parse_recipients("--backup-recipient", backup_recipient or [])
    plan = plan_of(restore, point, keys) if restore is not None else None
    flags = [f"--backup-recipient={key}" for key in backup_recipient or ()]
    with keeping_owner(directory), asyncio.Runner(loop_factory=loop_factory()) as runner:
        running = run_up(
            directory,
            nodes,
            port,
            insecure=insecure,
            names=names,
            plan=plan,
            force=force,
            backup_to=backup_to,
            flags=flags,
        )
        raise typer.Exit(runner.run(running))


async def run_up(
    directory: str,
    count: int,
    port: int,
    *,
    insecure: bool = False,
    names: Sequence[str] = (),
    plan: RestorePlan | None = None,
    force: bool = False,
    backup_to: str = "",
    flags: Sequence[str] = (),
) -> int:
    """Run the services `names` in `directory` until SIGINT or SIGTERM, and return the exit code.

    A cluster is created if necessary, and restored if there is a `plan`. If a minority of its nodes
    fails to start, the rest keep serving. Raises `ConfigError` if a cluster has a different
    number of nodes, `ClusterRuns` if one is already running, and `NodeNotStarted` if one starts no
    majority. `flags` go to `replog serve`.
    """
    if unused := known_variables(os.environ):
        say(f"ignoring variables that apply only to `replog serve`: {', '.join(unused)}", stderr=True)
    apps = _place_services(directory, names)
    if plan is not None and len(apps) > 1:
        raise typer.BadParameter("--restore applies to one service: name only that, or select its cluster with --dir")
    ports = _first_ports(directory, list(apps), count, port)
    known = {place: _known_cluster(place, count, ports[place], insecure=insecure) for place in apps}
    for app in apps.values():
        if app != "kv":
            make_machine(app)  # report a mistake once, and before it is written to the configuration
    clusters = {}
    with ExitStack() as locks:
        for place, found in known.items():
            locks.enter_context(lock_cluster(place, found.nodes.values() if found is not None else ()))
        for place, app in apps.items():
            if (cluster := known[place]) is None or (app != "kv" and not _has_data(cluster)):
                if plan is not None:
                    require_machine(plan, app)
                process = {"app": app} if app != "kv" else None
                cluster = LocalCluster.create(place, count, port=ports[place], secure=not insecure, process=process)
            else:
                _update(cluster, place, app, insecure=insecure)
            if plan is not None:
                restore_local_nodes(plan, [local.config_path for local in cluster.nodes.values()], force=force)
            if backup_to:
                location = backup_to if place == directory else _subfolder(backup_to, Path(place).name)
                cluster.command += (f"--backup-to={location}",)
            cluster.command += tuple(flags)
            clusters[place] = cluster
        own = [local for cluster in clusters.values() for local in cluster.nodes.values()]
        assign_service_ports(own, [*own, *_other_nodes(directory, clusters)], is_beside=bool(port))
        return await _run(clusters)


def _other_nodes(directory: str, running: Container[str]) -> list[LocalNode]:
    """The nodes of the services that this run leaves out, whose ports must stay free for them."""
    nodes: list[LocalNode] = []
    for each in started_by_up(directory):
        with suppress(ConfigError):
            nodes += LocalCluster.open(each.directory).nodes.values() if each.directory not in running else ()
    return nodes


def _place_services(directory: str, names: Sequence[str]) -> dict[str, str]:
    """Return the directory of each cluster to run, with its application.

    The application `kv` leaves an existing cluster with the one that it ran last.
    """
    existing = started_by_up(directory)
    if not names:
        return {each.directory: "kv" for each in existing} or {directory: "kv"}
    is_alone = all(each.directory == directory for each in existing)
    if is_alone and len(split_list(app := ",".join(names))) == 1:
        return {directory: app}
    services = split_services("MACHINE", names, is_loaded_state_machine)
    if is_alone and len(services) == 1:
        return {directory: services[0].app}
    apps: dict[str, str] = {}
    for service in services:
        taken = {*apps, *(each.directory for each in existing)}
        continued = (each.directory for each in existing if service.continues(each.service))
        unused = (Path(directory, SERVICES_DIRECTORY, name).as_posix() for name in service.directory_names())
        apps[next(chain(continued, (place for place in unused if place not in taken)))] = service.app
    return apps


def _first_ports(directory: str, places: list[str], count: int, port: int) -> dict[str, int]:
    """Divide the ports from `port` on among the clusters. One that has its ports already gets 0."""
    if not port or places == [directory]:
        return dict.fromkeys(places, port)
    clusters = {each.directory: LocalCluster.open(each.directory) for each in started_by_up(directory)}
    fixed = {place: cluster for place, cluster in clusters.items() if _has_data(cluster)}
    used = {int(address.rpartition(":")[2]) for cluster in fixed.values() for address in cluster.addresses}
    if port not in used and fixed.keys() >= set(places):
        raise ConfigError("--port", port, f"{min(used)}, as in {directory}; or another --dir")
    unused = (first for first in range(port, 65_000, count) if used.isdisjoint(range(first, first + count)))
    return {place: 0 if place in fixed else next(unused) for place in places}


def _subfolder(location: str, name: str) -> str:
    """Only a URL of S3 has options, which follow its path."""
    path, mark, options = location.partition("?") if parse_location("", location).bucket else (location, "", "")
    return f"{path.strip().rstrip('/')}/{name}{mark}{options}"


def _update(cluster: LocalCluster, directory: str, app: str, *, insecure: bool) -> None:
    for change in upgrade_files(cluster, insecure=insecure):
        say(f"{directory} {change}", stderr=True)
    cluster.renew_certificates()
    for local in cluster.nodes.values() if app != "kv" else ():
        change_app(local, app)


def _known_cluster(directory: str, count: int, port: int, *, insecure: bool) -> LocalCluster | None:
    """The existing cluster in `directory`, or None if a new one should be created.

    A cluster in which no node has data yet may be replaced. Raises `ConfigError`.
    """
    cluster = LocalCluster.open(directory) if (Path(directory) / CLUSTER_FILE).exists() else None
    if insecure and cluster is not None and cluster.certificate_files is not None:
        raise ConfigError("--insecure", True, f"nothing, as {directory} has certificates; or another --dir")
    if cluster is None or not (_fits(cluster, count, port) or _has_data(cluster)):
        if port and (taken := taken_port(port, count)) is not None:
            raise ConfigError("--port", port, f"the first of {count} free ports; {taken} is taken")
        return None
    if len(cluster.nodes) != count:
        raise ConfigError("--nodes", count, f"{len(cluster.nodes)}, as in {directory}/{CLUSTER_FILE}; or another --dir")
    if not _fits(cluster, count, port):
        used = cluster.addresses[0].rpartition(":")[2]
        raise ConfigError("--port", port, f"{used}, as in {directory}/{CLUSTER_FILE}; or another --dir")
    return cluster


def _fits(cluster: LocalCluster, count: int, port: int) -> bool:
    return len(cluster.nodes) == count and (not port or cluster.addresses[0].endswith(f":{port}"))


def _has_data(cluster: LocalCluster) -> bool:
    return any(Path(local.data_dir).exists() for local in cluster.nodes.values())


async def _run(clusters: Mapping[str, LocalCluster]) -> int:
    """Run the cluster of each directory until SIGINT or SIGTERM. Returns the exit code."""
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    platform.on_signals(loop, ("SIGINT", "SIGTERM"), lambda _: stop.set())
    with ExitStack() as running:
        for cluster in clusters.values():
            running.enter_context(cluster).start_all()
        for directory, cluster in clusters.items():
            await _wait_until_serving(cluster)
            _print_usage_hints(cluster, directory)
        say("ctrl-C stops them all.")
        renewing = [loop.create_task(_renew_certificates(cluster)) for cluster in clusters.values()]
        await _show(clusters, stop)
        for task in renewing:
            task.cancel()
        say("stopping ...")
        codes = await asyncio.gather(*(asyncio.to_thread(cluster.stop_all) for cluster in clusters.values()))
        for cluster in clusters.values():
            await cluster.disconnect()
    failures = [
        f"nodes failed with exit codes {unclean}; logs are under {cluster.directory}"
        for cluster, of_nodes in zip(clusters.values(), codes, strict=True)
        if (unclean := {node_id: code for node_id, code in of_nodes.items() if code})
    ]
    for line in failures or ["all nodes stopped"]:
        say(line)
    return 1 if failures else 0


async def _wait_until_serving(cluster: LocalCluster) -> None:
    failures = await cluster.wait_started()
    if len(cluster.nodes) - len(failures) < len(cluster.nodes) // 2 + 1:
        raise NodeNotStarted("; ".join(failures.values()))
    await cluster.wait_leader(among=[node_id for node_id in cluster.nodes if node_id not in failures])
    for node_id, failure in failures.items():
        _print_restart_hint(cluster, node_id, failure)


def _print_usage_hints(cluster: LocalCluster, directory: str) -> None:
    where = "" if directory == DIRECTORY_DEFAULT else f" --dir {quote(directory)}"
    running = [node for node in cluster.nodes.values() if cluster.is_running(node.node_id)]
    first = running[0]
    processes = f"{len(running)} nodes run as processes" if len(running) > 1 else "1 node runs as a process"
    say(f"{processes}, with logs and data under {cluster.directory}")
    program = _program()
    machine = load(first.config_path, {}).process.app
    if machine == SQL:
        say(f"  {program} sql{where}")
        say(f"  in SQLAlchemy: sqlite+replog://?endpoints={','.join(cluster.addresses)}")
    elif machine == EVENTS:
        say(f"  {program} events append greetings hello{where}")
        say(f"  {program} events tail{where}")
    elif machine == KEY_VALUE:
        say(f"  {program} kv put greeting hello{where}")
        say(f"  {program} kv get greeting{where}")
    if addresses := cluster.service_addresses():
        say(f"  the service's own port: {', '.join(f'{node} at {address}' for node, address in addresses.items())}")
    say(f"  {program} status{where}")
    say(f"  in a browser: http://{first.address}/")
    if (tls := cluster.certificate_files) is not None:
        shown = [quote(relative_path(path)) for path in (tls.authority, tls.certificate, tls.key)]
        say("  curl --cacert {} --cert {} --key {} ".format(*shown) + f"https://{first.address}/metrics")
    else:
        say("  TLS is off: the cluster was first started with --insecure.")
    if machine == KEY_VALUE:
        say(f"  for etcdctl: export {etcdctl_variables([node.address for node in running], tls)}")


def etcdctl_variables(addresses: Sequence[str], tls: CertificateFiles | None) -> str:
    """Shell variable assignments that point etcdctl at the cluster."""
    variables = {"API": "3", "ENDPOINTS": ",".join(addresses)}
    if tls is not None:
        variables["ENDPOINTS"] = ",".join(f"https://{address}" for address in addresses)
        variables |= {"CACERT": tls.authority, "CERT": tls.certificate, "KEY": tls.key}
    return " ".join(f"ETCDCTL_{name}={quote(value)}" for name, value in variables.items())


def _program() -> str:
    """The command to print for `replog`: its path if it is not on PATH."""
    called = sys.argv[0]
    return "replog" if shutil.which("replog") or Path(called).name != "replog" else quote(called)


def _print_restart_hint(cluster: LocalCluster, node_id: NodeId, failure: str) -> None:
    """Print why a node failed to start, and the command that starts it."""
    say(f"! {node_id} was not started: {failure}")
    say(f"  to start it again: {_program()} serve --config {quote(cluster.node(node_id).config_path)}")
    say(f"  commands of replog need: --dir {quote(cluster.directory)}")


async def _show(clusters: Mapping[str, LocalCluster], stop: asyncio.Event) -> None:
    """The live tables on a terminal; elsewhere one line for each change of a role.

    Both also say why a rollout is blocked, since such a cluster has a leader but does not serve.
    """
    labels = {each: f"{ProjectCluster(each).service.name}: " if len(clusters) > 1 else "" for each in clusters}
    rates = {directory: _Rates() for directory in clusters}
    out = console()
    if out.is_terminal:
        with Live(console=out, auto_refresh=False) as live:
            while not stop.is_set():
                parts: list[RenderableType] = []
                for directory, cluster in clusters.items():
                    statuses = await cluster.statuses()
                    parts += [styled(labels[directory], "bold")] if labels[directory] else []
                    parts.append(status_table(statuses, rates=rates[directory].of(statuses)))
                    parts += (styled(each, "red") for each in _blocked_notes(statuses))
                live.update(Group(*parts), refresh=True)
                await sleep_unless(stop, REFRESH_SECONDS)
        return
    shown: list[str] = []
    while not stop.is_set():
        lines: list[str] = []
        for directory, cluster in clusters.items():
            statuses = await cluster.statuses()
            roles = ", ".join(
                f"{name}: " + (f"{found['role']} in term {found['term']}" if found else "no answer")
                for name, found in statuses.items()
            )
            lines += (labels[directory] + each for each in (roles, *_blocked_notes(statuses)))
        for each in lines:
            if each not in shown:
                say(each)
        shown = lines
        await sleep_unless(stop, REFRESH_SECONDS)


def _blocked_notes(statuses: Mapping[NodeId, Mapping[str, Any] | None]) -> list[str]:
    """At most one line, because all nodes repeat the leader's reason."""
    reports = (found.get("rollout", "") for found in statuses.values() if found is not None)
    return [f"! the rollout is {each}" for each in reports if each.startswith("blocked:")][:1]


def status_table(statuses: Mapping[str, Mapping[str, Any] | None], rates: Mapping[str, float]) -> Table:
    """Build a table with one row per node. A status of None means the node is unreachable.

    `rates` gives applied entries per second.
    """
    table = Table(box=None, pad_edge=False, padding=(0, 1, 0, 0))
    for name in ("node", "role", "term", "leader", "commit", "applied", "log", "log size"):
        left = name in ("node", "role", "leader", "log")
        table.add_column(name, justify="left" if left else "right", no_wrap=name != "log", min_width=len(name))
    table.add_column("applied/s", justify="right", no_wrap=True)
    for name, found in statuses.items():
        if found is None:
            table.add_row(name, styled("no answer", "red"))
            continue
        cells: list[RenderableType] = [
            name if name == found["node_id"] else f"{found['node_id']} at {name}",
            styled(found["role"], ROLE_STYLES.get(found["role"], "")),
            str(found["term"]),
            found["leader"] or "-",
            f"{found['committed_index']:,}",
            f"{found['applied_index']:,}",
            f"{found['first_index']:,} .. {found['last_index']:,}",
            format_size(found["log_bytes"]),
        ]
        table.add_row(*cells, f"{rates.get(name, 0.0):,.0f}")
    return table


async def _renew_certificates(cluster: LocalCluster) -> None:
    """Renew due certificates daily, so that a long-running cluster outlives them."""
    while True:
        await asyncio.sleep(_RENEW_SECONDS)
        try:
            cluster.renew_certificates()
        except (ConfigError, OSError) as error:
            say(f"! certificates were not renewed: {error}")


class _Rates:
    """Applied entries per second between consecutive polls."""

    def __init__(self) -> None:
        self._last: dict[NodeId, tuple[float, int]] = {}

    def of(self, statuses: dict[NodeId, dict[str, Any] | None]) -> dict[NodeId, float]:
        now = time.monotonic()
        rates: dict[NodeId, float] = {}
        for node_id, found in statuses.items():
            if found is None:
                continue
            applied = found["applied_index"]
            then, before = self._last.get(node_id, (now - REFRESH_SECONDS, applied))
            rates[node_id] = max(0.0, (applied - before) / max(now - then, 1e-6))
            self._last[node_id] = (now, applied)
        return rates
