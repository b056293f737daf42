"""The files that `replog init --hosts` adds to a deployment."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from replog.deploy import layout
from replog.deploy.cluster import FIVE, THREE
from replog.deploy.host import Failure, Host
from replog.deploy.hosts import inventory, local_cluster
from replog.deploy.hosts.certificates import make_kept_directory
from replog.deploy.hosts.environment import DEFAULT, Environment
from replog.deploy.hosts.inventory import Inventory, Machine

SERVICE_ADDRESS: Final = "REPLOG_SERVICE_BIND_ADDRESS"
_TEMPLATES: Final = Path(__file__).parents[1] / "templates"


def check_choice(machines: Sequence[Machine], homes: Sequence[Path], environment: Environment) -> None:
    """Raise `Failure` unless the deployments in `homes` can get these machines."""
    if len(machines) not in (len(THREE), len(FIVE)):
        raise Failure(f"--hosts needs three or five hosts, separated by commas, but has {len(machines)}")
    Inventory(project="any", port=layout.FIRST_PORT, machines=dict(zip(FIVE, machines, strict=False)))
    for home in homes:
        present = inventory.read(home, environment)
        if present is not None and set(present.machines.values()) != set(machines):
            listed = ", ".join(machine.ssh for machine in present.machines.values())
            raise Failure(
                f"{home / environment.inventory_file} already names {listed}; nothing was changed. To change a host,"
                f" run `replog compose{environment.option} replace OLD NEW`. If the cluster has never started, or all"
                " hosts are lost, edit the file. For a further cluster, name it with --env."
            )


def write_inventory(
    home: Path, environment: Environment, local_project: str, machines: Sequence[Machine], others: Sequence[Path]
) -> dict[str, str]:
    """Record the machines of an environment, unless it has some. Returns the file's outcome.

    `others` are all deployments of the project. Each of their clusters has its own port, since
    they may share hosts.
    """
    if (home / environment.inventory_file).exists():
        return {}
    taken = {each.port for other in others for each in inventory.read_all(other)}
    listed = Inventory(
        project="-".join([*re.findall("[a-z0-9]+", local_project.lower()), "hosts", *filter(None, [environment.name])]),
        port=next(port for port in range(layout.FIRST_PORT, 2**16) if port not in taken),
        machines=dict(zip(FIVE, machines, strict=False)),
        environment=environment,
    )
    inventory.write(listed, home)
    return {str(home / environment.inventory_file): "created"}


def write_files(host: Host, home: Path, service_port: int | None, *, is_new: bool) -> dict[str, str]:
    """Write what the environments of `home` lack. Returns each file's outcome.

    `service_port` is the `default_port` of a service that has one. `is_new` says that this
    command has written the deployment, so no clone has a cluster yet.
    """
    outcomes = {}
    for listed in inventory.read_all(home):
        outcomes[str(home / listed.environment.inventory_file)] = "kept"
        outcomes |= _write_environment(host, home, listed, service_port)
        make_kept_directory(listed, home)
    # A cluster that has run here may be the production one, which needs its backup until it moves.
    is_production = local_cluster.has_been_started(home) and local_cluster.shares_settings(host, home)
    if (home / DEFAULT.inventory_file).exists() and not is_production:
        outcomes |= local_cluster.separate(host, home, changes_id=is_new)
    return outcomes


def _own_service_address(listed: Inventory, default_port: int | None) -> str:
    """Return the setting that keeps a named environment from the service's port of the others."""
    if not default_port:
        return ""
    everywhere = "[::]" if any(":" in each.address for each in listed.machines.values()) else "0.0.0.0"  # noqa: S104
    port = default_port + 1 + abs(listed.port - layout.FIRST_PORT)
    return f"\n# Environments on the same hosts need different ports.\n{SERVICE_ADDRESS}={everywhere}:{port}\n"


def _write_environment(host: Host, home: Path, listed: Inventory, service_port: int | None) -> dict[str, str]:
    environment = listed.environment
    values = {
        "@service_address@": _own_service_address(listed, service_port),
        "@name@": environment.name,
        "@option@": environment.option,
        "@inventory@": environment.inventory_file,
        "@env_files@": ", ".join((*environment.settings_files, environment.secrets_file)),
    }
    templates = {environment.compose_file: "compose.hosts.yaml.in"}
    if environment.name:
        templates[environment.settings_files[-1]] = "environment.env.in"
    outcomes = {str(home / name): "kept" if (home / name).exists() else "created" for name in templates}
    for name, template in templates.items():
        if not (home / name).exists():
            text = (_TEMPLATES / template).read_text(encoding="utf-8")
            host.append(str(home / name), re.sub(r"@\w+@", lambda found: values[found[0]], text))
    if not (secrets := home / environment.secrets_file).exists():
        host.create_private(
            str(secrets), f"# The secrets of {environment.name}, as NAME=VALUE. They stay out of git.\n"
        )
        outcomes[str(secrets)] = "created"
    return outcomes
