"""Finds what would keep machines from forming a cluster, before any node or volume is created."""

from __future__ import annotations

import secrets
import socket
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from itertools import combinations
from pathlib import Path, PurePosixPath
from typing import Any, Final

from replog.deploy.containers import DATA
from replog.deploy.engine import BRIEFLY, HostFailure, for_each
from replog.deploy.host import Failure, Host
from replog.deploy.hosts.environment import DEFAULT, Environment, named_in
from replog.deploy.hosts.inventory import Inventory, read_all
from replog.deploy.hosts.station import Station

_PROBE: Final = Path(__file__).with_name("probe.py")
_OF_ONE_NODE: Final = {f"REPLOG_{name}" for name in ("NODE_ID", "ADVERTISE_ADDRESS", "BIND_ADDRESS", "ENDPOINTS")}


def check_machines(stations: Mapping[str, Station], new: Sequence[str]) -> None:
    """Raise `Failure` unless the machines are distinct and alike, and the `new` ones are free."""
    problems = [*_problems_of_machines(list(stations.values()))]
    for node, rivals in for_each(new, lambda node: stations[node].rivals()).items():
        problems += [
            f"{stations[node].name}: the cluster {rival} has data for the port {stations[node].port} there. To operate"
            f" that cluster, get its {stations[node].inventory_file} from its operator. For a separate one, choose"
            " another port in yours."
            for rival in sorted(rivals)
        ]
    if problems:
        raise Failure("\n".join(problems))


def _problems_of_machines(stations: Sequence[Station]) -> Iterator[str]:
    platforms = {station.engine.platform for station in stations}
    if len(platforms) > 1 or not all(each.startswith("linux/") for each in platforms):
        listed = ", ".join(f"{station.machine.ssh} is {station.engine.platform}" for station in stations)
        yield f"all hosts run one image, so they need Linux and the same architecture, but {listed}"
    for first, second in combinations(stations, 2):
        if first.engine.identity == second.engine.identity:
            yield (
                f"{first.machine.ssh} and {second.machine.ssh} are the same machine. If one is a clone of the other,"
                " give it its own host name, and restart Docker there."
            )


def check_network(stations: Mapping[str, Station], new: Sequence[str]) -> list[str]:
    """Raise `Failure` unless each `new` machine and every other one can connect to each other.

    Returns warnings about the nodes that the operator's machine cannot reach.
    """
    running = for_each(stations, lambda node: stations[node].is_running())
    # A listener sends its token, which shows that the address does not lead to another machine.
    tokens = {node: "" if running[node] else secrets.token_hex(8) for node in stations}
    with ExitStack() as listeners:
        said = for_each(
            filter(tokens.get, stations),
            lambda node: listeners.enter_context(
                stations[node]
                .engine.stream(*_probe(stations[node], "listen", stations[node].machine.address, tokens[node]))
                .held()
            ),
        )
        problems = [f"{stations[node].name}: {line}" for node, line in said.items() if line != "listening"]

        def connect(node: str) -> list[str]:
            peers = [other for other in stations if other != node and (node in new or other in new)]
            targets = [f"{stations[other].machine.address}={tokens[other]}" for other in peers]
            lines = stations[node].engine.docker(*_probe(stations[node], "connect", *targets)).splitlines()
            return [f"{stations[node].name}: {line}" for line in lines]

        if not problems:
            problems = [line for lines in for_each(stations, connect).values() for line in lines]
        if problems:
            advice = (
                f"Each node needs its port, and must reach the others there. Correct the firewall, or `port` or"
                f" `address` in {next(iter(stations.values())).inventory_file}. For a new host, write HOST=ADDRESS."
            )
            raise HostFailure("\n".join([*problems, advice]))
        return [warning for warning in for_each(new, lambda node: _from_here(stations[node])).values() if warning]


def _probe(station: Station, action: str, *arguments: str) -> tuple[str, ...]:
    program = ("--entrypoint=python3", station.image, "-c", _PROBE.read_text(encoding="utf-8"))
    return (*BRIEFLY, "--network=host", *program, action, str(station.port), *arguments)


def _from_here(station: Station) -> str:
    try:
        socket.create_connection((station.machine.address, station.port), timeout=3).close()
    except OSError as error:
        return (
            f"this machine cannot reach {station.machine.address} on port {station.port} ({error.strerror or error})."
            " This command works all the same, but clients such as `replog status` do not work from here."
        )
    return ""


def check_backup_location(host: Host, environment: Environment = DEFAULT) -> None:
    """Raise `Failure` if each host would keep its own part of the continuous backup."""
    location = environment.variables(host).get("REPLOG_BACKUP_TO", "")
    lines = (line.partition("#")[0] for line in (host.read(environment.compose_file) or "").splitlines())
    words = {word.strip("\"'[], ") for line in lines for word in line.replace(":", " ").split()}
    path = PurePosixPath(location)
    if location and "://" not in location and (words - {DATA, "/tmp"}).isdisjoint(map(str, (path, *path.parents[:-1]))):  # noqa: S108
        raise Failure(
            f"REPLOG_BACKUP_TO is {location}, which the hosts do not share. Set it to an s3:// location in"
            f" {environment.settings_files[-1]}, or mount shared storage at that path in {environment.compose_file}."
        )


def check_separation(host: Host, listed: Inventory) -> None:
    """Raise `Failure` if a named environment could reach the data of another one.

    The default environment is never refused, so that a mistake in staging cannot block production.
    """
    if not (own := listed.environment).name:
        return
    for other in read_all():
        if other.environment != own and other.project == listed.project:
            raise Failure(
                f"{own.inventory_file} and {other.environment.inventory_file} have the same `project`, which leads to"
                f" the data and the CA. Delete the copied file, and run: replog init{own.option} --hosts A,B,C"
            )
    ours = own.variables(host)
    for environment in (each for each in (DEFAULT, *named_in()) if each != own):
        theirs = environment.variables(host)
        for name in ("REPLOG_CLUSTER_ID", "REPLOG_BACKUP_TO"):
            if (value := ours.get(name, "").rstrip("/")) and value == theirs.get(name, "").rstrip("/"):
                raise Failure(
                    f"{own.name} has the same {name} as {environment.name or 'the default environment'}. Give it its"
                    f" own in {own.settings_files[-1]}."
                )


def differing_settings(containers: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the names of the variables that should be equal in all containers, and are not."""
    settings = [{*each["Config"]["Env"]} for each in containers]
    differing = {text for own in settings for text in own if any(text not in other for other in settings)}
    return sorted({text.partition("=")[0] for text in differing} - _OF_ONE_NODE)
