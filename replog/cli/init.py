"""`replog init`: write a deployment into the current directory."""

from __future__ import annotations

import re
import sys
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Final

import typer

from replog.cli import values
from replog.cli.clusters import access_to
from replog.cli.exit_codes import EXIT_USAGE
from replog.cli.groups import Commands
from replog.cli.output import JSON_OPTION, print_result, print_warning, say
from replog.deploy import env_file, layout, scaffold
from replog.deploy.cluster import FIVE
from replog.deploy.host import Failure, Host
from replog.deploy.hosts import inventory, local_cluster
from replog.deploy.hosts import setup as hosts_setup
from replog.deploy.hosts.environment import DEFAULT, Environment, chosen
from replog.deploy.hosts.inventory import Machine
from replog.deploy.hosts.ssh import machines_from
from replog.deploy.project_name import create_backup_directory, name_generated_project
from replog.deploy.scaffold import SAMPLE, Choices, Deployment
from replog.errors import CallerError, ConfigError
from replog.server.declared_port import declared_port
from replog.server.local_files import taken_port
from replog.server.local_ports import SERVICE_PORT_OFFSET
from replog.server.services import HostedApp, service_of, split_services
from replog.server.state_machine import KEY_VALUE, MACHINE_HELP, module_names
from replog.text.escaping import quote

_PAGE_PORT: Final = 7080
_FIRST_SERVICE_VARIABLE: Final = layout.SERVICE_PORT_VARIABLE.format(1)
_BOTH: Final = "replog init {0} && replog init {0} {1}"

app = Commands()


@app.command(short_help="Write a Docker Compose deployment into the current directory.")
def init(
    machine: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[MACHINE]...", parser=values.word, help=f"{MACHINE_HELP} Default: kv, the key-value store."
        ),
    ] = None,
    hosts: Annotated[
        str,
        typer.Option(
            "--hosts",
            metavar="A,B,C",
            help="Run the nodes on these three or five machines, which need SSH and Docker. Each is "
            "[USER@]HOST[:PORT], and =ADDRESS after it names the address for the other nodes.",
        ),
    ] = "",
    environment_name: Annotated[
        str | None,
        typer.Option(
            "--env",
            metavar="NAME",
            parser=values.word,
            help="With --hosts: add these machines as a further cluster, such as staging. It has its own data, CA, "
            "backup location and secrets.",
        ),
    ] = None,
    sample: Annotated[
        bool, typer.Option("--sample", help="Also write a sample class with a test, and host it.")
    ] = False,
    systemd: Annotated[
        bool, typer.Option("--systemd", help="Also write the systemd unit and its replog.toml.")
    ] = False,
    monitoring: Annotated[
        bool, typer.Option("--monitoring", help="Also write the Prometheus alerts and the Grafana dashboard.")
    ] = False,
    helm: Annotated[bool, typer.Option("--helm", help="Also write the Helm chart.")] = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Write a Docker Compose deployment of the project in the current directory.

    Commit the files, and run this command again in each clone, which gives that clone its own
    clusters. Existing files are kept. If the directory already uses Docker or pydantic-settings,
    the deployment goes into the subdirectory replog-cluster.

    kv, sql, events and each StateMachine are a service each, and all replicated objects are one.
    Several services get a cluster and a directory each, such as replog-sql and replog-objects.
    """
    for name in machine or ():
        if not name.isprintable() or {"$", "#"} & set(name):
            raise ConfigError("MACHINE", name, "one line without $ or #, which Compose would interpret")
    host = Host()
    choices = Choices(sample=sample, systemd=systemd, monitoring=monitoring, helm=helm)
    files: dict[str, str] = {}
    reports = []
    try:
        deployments = _plan(host, split_services("MACHINE", machine or ([SAMPLE] if sample else [])))
        deployments = [replace(each, port=declared_port(each.app)) for each in deployments]
        former = {each.home: layout.app_of(host, str(each.home)) for each in deployments}
        has_rules = scaffold.has_ignore_rules(host)
        machines = machines_from(hosts)
        environment = chosen(environment_name)
        is_listed = all((each.home / environment.inventory_file).exists() for each in deployments)
        if hosts or (environment.name and not is_listed):
            hosts_setup.check_choice(machines, [each.home for each in deployments], environment)
        for each in deployments:
            layout.check_env_files(host, str(each.home))
            scaffold.check_settings(host, each)
        for each in deployments:
            written = scaffold.write_deployment(host, each, choices)
            reports.append(_set_up_clone(host, each, environment, machines, written))
            files |= {path: outcome for path, outcome in written.items() if files.get(path, "kept") == "kept"}
    except Failure as failure:
        say(f"replog: {failure}", stderr=True)
        raise typer.Exit(EXIT_USAGE) from None
    _print_warnings(host, deployments, files, has_rules=has_rules)

    lines = [f"{outcome:<9}{path}" for path, outcome in files.items()]
    for each, report in zip(deployments, reports, strict=True):
        is_new = files[str(each.home / layout.SETTINGS)] == "created"
        lines += _describe(each, environment, report, is_new=is_new)
        if "service_addresses" in report:
            lines.append(f"The service's own port will be at {report['service_addresses']}.")
        if (replaced := former[each.home]) and not service_of(each.app).continues(service_of(replaced)):
            lines.append(
                f"This has replaced {replaced}. To run both, use: {_BOTH.format(quote(replaced), quote(each.app))}"
            )
    if systemd:
        lines.append(
            'To run it under systemd instead, edit replog.toml, and follow "Servers with systemd" in the manual.'
        )
    if len(layout.homes(host)) > 1:
        lines.append(f"To start all services, run: replog compose{environment.option} up")
    # The fields of the first service are at the top too, where a project with one service has them.
    print_result(as_json, {**reports[0], "files": files, "services": reports}, *lines)


def _plan(host: Host, named: list[HostedApp]) -> list[Deployment]:
    """Give each service its home. If none is named, the services are those that the project has."""
    present = {home: service_of(layout.app_of(host, str(home)) or KEY_VALUE) for home in scaffold.present_homes(host)}
    if not named:
        present = present or {(home := scaffold.first_home(host)): service_of(layout.app_of(host, str(home)) or "kv")}
        return [
            Deployment(
                home=home,
                service=each.name,
                app=each.app,
                is_provisional=layout.app_of(host, str(home)) is None or scaffold.is_provisional(host, home),
            )
            for home, each in present.items()
        ]
    # A home without settings, or with the unused default, is free for a service that has none.
    free = [
        home
        for home, each in present.items()
        if layout.app_of(host, str(home)) is None or (scaffold.is_provisional(host, home) and each not in named)
    ]
    if not present and len(named) == 1:
        free = [scaffold.first_home(host)]
    elif len(present) == len(named) == 1 and scaffold.is_unedited(host, *present):
        free = [*present]  # one name selects what a project with one service hosts
    planned: list[Deployment] = []
    for service in named:
        matching = [home for home, each in present.items() if service.continues(each) and home not in free]
        if matching:
            home = next((home for home in matching if present[home] == service), matching[0])
        elif free:
            home = free.pop(0)
        elif layout.is_below_project(host):
            raise CallerError(f"this is the directory of one service; add {service.app} in the parent directory")
        else:
            home = scaffold.further_home(service.directory_names(), {*present, *(each.home for each in planned)})
        planned.append(Deployment(home=home, service=service.name, app=service.app))
    return planned


def _set_up_clone(
    host: Host, deployment: Deployment, environment: Environment, machines: list[Machine], outcomes: dict[str, str]
) -> dict[str, str]:
    """Record what belongs to this clone, add it to `outcomes`, and describe the service."""
    home, local = str(deployment.home), str(deployment.home / env_file.FILE)
    before = host.read(local)
    name = name_generated_project(host, home)
    if is_new := name != env_file.parse(before or "").get("COMPOSE_PROJECT_NAME"):
        _avoid_taken_ports(host, home)
    if _publishes_service_port(host, home) and (is_new or not _recorded_port(host, home, _FIRST_SERVICE_VARIABLE)):
        _choose_service_ports(host, home)
    outcomes[local] = "created" if before is None else "kept" if before == host.read(local) else "extended"
    if backups := create_backup_directory(host, home):
        outcomes[backups] = "created"
    if machines:
        homes = [*map(Path, layout.homes(host))]
        outcomes |= hosts_setup.write_inventory(deployment.home, environment, name, machines, homes)
    # A compose file can have been deleted to get the current one, but the settings cannot.
    is_new_project = outcomes[str(deployment.home / layout.SETTINGS)] == "created"
    for path, outcome in hosts_setup.write_files(host, deployment.home, deployment.port, is_new=is_new_project).items():
        outcomes[path] = "created" if outcomes.get(path) == "created" else outcome
    endpoints, certificates = access_to(home, environment)
    report = {"project": name, "service": deployment.service, "app": deployment.app, "directory": home}
    if addresses := _service_addresses(host, deployment, environment):
        report["service_addresses"] = ",".join(addresses)
    return report | {"endpoint": endpoints[0], "certificates": certificates}


def _service_addresses(host: Host, deployment: Deployment, environment: Environment) -> list[str]:
    """Where clients reach the service's own port. A node on a host uses that host's network."""
    if (listed := inventory.read(deployment.home, environment)) is not None:
        settings = env_file.recorded(host, str(deployment.home / environment.settings_files[-1]))
        port = settings.get(hosts_setup.SERVICE_ADDRESS, "").rpartition(":")[2] or deployment.port
        return [f"{each.rpartition(':')[0]}:{port}" for each in listed.endpoints if port]
    if not _publishes_service_port(host, home := str(deployment.home)):
        return []
    variables = map(layout.SERVICE_PORT_VARIABLE.format, (1, 2, 3))
    return [f"127.0.0.1:{host.variable(name) or _recorded_port(host, home, name)}" for name in variables]


def _publishes_service_port(host: Host, home: str) -> bool:
    return _FIRST_SERVICE_VARIABLE in (host.read(f"{home}/{layout.generated_compose_file(host, home)}") or "")


def _describe(deployment: Deployment, environment: Environment, report: dict[str, str], *, is_new: bool) -> list[str]:
    home, hosted = deployment.home, deployment.app
    hint = "To host your own class instead, run `replog init MODULE:CLASS` before the first start."
    what = "the key-value store" if hosted == KEY_VALUE else hosted
    if (listed := inventory.read(home, environment)) is not None:
        start = [
            "To start it, run: replog compose up",
            "If it runs already, deploy this clone with: replog compose upgrade",
            "To start it with the data of a cluster on this machine, run: replog compose move",
        ]
        if environment.name:
            start = [f"Unless it runs there already, start it with: replog compose{environment.option} up"]
        return [
            f"The cluster {listed.project} hosts {what} at {','.join(listed.endpoints)}.",
            *([hint] if deployment.is_provisional else []),
            *start,
        ]
    program = f"{'' if home == Path() else f'cd {home} && '}replog compose"
    return [
        f"The project {report['project']} hosts {what}.",
        *([hint] if deployment.is_provisional else []),
        f"Start it with: {program} up",
        *([] if is_new else [f"If it runs already, deploy these files with: {program} upgrade"]),
        f"Its first node will be at {report['endpoint']}, and your client certificate in {report['certificates']}.",
    ]


def _print_warnings(host: Host, deployments: list[Deployment], files: dict[str, str], *, has_rules: bool) -> None:
    if not has_rules and deployments[0].home != Path():
        print_warning(
            ".dockerignore now keeps .git, *.env, .env.* and keys out of your other images too; "
            "add a line such as `!.env.production` for a file that one of them needs"
        )
    # A project can adopt the library after its deployment has taken the project's own directory.
    if files.get(env_file.FILE, "kept") != "kept" and scaffold.uses_pydantic_settings(host):
        print_warning('pydantic-settings rejects the variables of Compose in .env, unless you set extra="ignore"')
    for each in deployments:
        if (each.home / DEFAULT.inventory_file).exists() and local_cluster.shares_settings(host, each.home):
            print_warning(
                f"the cluster of {each.app} on this machine keeps its backup location and its secrets, which are"
                " also those of the hosts, until you run `replog compose move` or `replog compose up`"
            )
        is_local = not (each.home / DEFAULT.inventory_file).exists()
        if each.port is not None and is_local and not _publishes_service_port(host, str(each.home)):
            path = each.home / (layout.generated_compose_file(host, str(each.home)) or "compose.yaml")
            print_warning(f"{path} does not publish the port of {each.app}; delete it, and repeat this command")
        for module in module_names(each.app):
            if doubt := _doubt_about(module, each.app):
                print_warning(doubt)


def _doubt_about(module: str, hosted: str) -> str:
    """Look for a typo. Nothing is imported, since the dependencies may exist only in the image."""
    package = module.partition(".")[0]
    if not (found := _local_paths(module)):
        is_installed = not _local_paths(package) and (package in sys.modules or find_spec(package) is not None)
        return "" if is_installed else f"the module {module} is not in this directory, in src, or installed"
    for source in (path.read_text(encoding="utf-8", errors="replace") for path in found if path.is_file()):
        for name in re.findall(rf"(?<![\w.]){re.escape(module)}:(\w+)", hosted):
            if not re.search(rf"\b{name}\b|import \*|__getattr__", source):
                return f"the module {module} does not mention {name}"
    return ""


def _local_paths(module: str) -> list[Path]:
    names = [module.replace(".", "/") + suffix for suffix in ("", ".py", "/__init__.py")]
    return [path for parent in (".", "src") for name in names if (path := Path(parent, name)).exists()]


def _avoid_taken_ports(host: Host, home: str) -> None:
    """Record other ports if another cluster listens on this one's, or another service has them."""
    wanted = _first_port(host, home)
    others = [_first_port(host, each) for each in _other_homes(host, home)]
    if (first := _free_ports_from(wanted, others)) != wanted:
        ports = {f"REPLOG_PORT_{number + 1}": str(first + number) for number in range(len(FIVE))}
        ports["REPLOG_PAGE_PORT"] = str(_PAGE_PORT + first - layout.FIRST_PORT)
        env_file.record(host, ports, path=f"{home}/{env_file.FILE}")


def _choose_service_ports(host: Host, home: str) -> None:
    """Record ports for the service's own protocol, which no listener or other service has."""
    wanted = _first_port(host, home) + SERVICE_PORT_OFFSET
    others = [_first_port(host, home)]
    for each in _other_homes(host, home):
        others += [_first_port(host, each), _recorded_port(host, each, _FIRST_SERVICE_VARIABLE)]
    first = _free_ports_from(wanted, others)
    ports = {layout.SERVICE_PORT_VARIABLE.format(number + 1): str(first + number) for number in range(len(FIVE))}
    env_file.record(host, ports, path=f"{home}/{env_file.FILE}")


def _free_ports_from(wanted: int, others: list[int]) -> int:
    """Return the first of five free ports. Each of `others` begins five that are in use."""
    unassigned = (port for port in range(wanted, wanted + 1000, 10) if all(abs(port - each) >= 5 for each in others))
    return next((port for port in unassigned if taken_port(port, len(FIVE)) is None), wanted)


def _other_homes(host: Host, home: str) -> list[str]:
    return [each for each in layout.homes(host) if each != home and Path(each, env_file.FILE).is_file()]


def _first_port(host: Host, home: str) -> int:
    return port if 0 < (port := _recorded_port(host, home, "REPLOG_PORT_1")) < 60_000 else layout.FIRST_PORT


def _recorded_port(host: Host, home: str, variable: str) -> int:
    present = env_file.recorded(host, f"{home}/{env_file.FILE}").get(variable, "")
    return int(present) if present.isdecimal() else 0
