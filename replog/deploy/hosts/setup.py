"""The files that `replog init --hosts` adds to a deployment."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from replog.deploy.cluster import FIVE, THREE
from replog.deploy.host import Failure, Host
from replog.deploy.hosts import inventory, local_cluster
from replog.deploy.hosts.certificates import make_kept_directory
from replog.deploy.hosts.inventory import COMPOSE_FILE, FILE, Inventory, Machine
from replog.deploy.layout import FIRST_PORT

_TEMPLATE: Final = Path(__file__).parents[1] / "templates" / f"{COMPOSE_FILE}.in"


def check_choice(machines: Sequence[Machine], homes: Sequence[Path]) -> None:
    """Raise `Failure` unless the deployments in `homes` can get these machines."""
    if len(machines) not in (len(THREE), len(FIVE)):
        raise Failure(f"--hosts needs three or five hosts, separated by commas, but has {len(machines)}")
    Inventory(project="any", port=FIRST_PORT, machines=dict(zip(FIVE, machines, strict=False)))
    for home in homes:
        if (present := inventory.read(home)) is not None and set(present.machines.values()) != set(machines):
            listed = ", ".join(machine.ssh for machine in present.machines.values())
            raise Failure(
                f"{home / FILE} already names {listed}; nothing was changed. To change a host, run `replog compose"
                " replace OLD NEW`. If the cluster has never started, or all hosts are lost, edit the file."
            )


def write_files(
    host: Host, home: Path, local_project: str, machines: Sequence[Machine], others: Sequence[Path]
) -> dict[str, str]:
    """Write what `home` lacks, if it has or now gets machines. Returns each file's outcome.

    `others` are the deployments of the project's other services, which have their own ports.
    """
    outcomes = {str(home / name): "kept" if (home / name).exists() else "created" for name in (FILE, COMPOSE_FILE)}
    if (listed := inventory.read(home)) is None:
        if not machines:
            return {}
        taken = {each.port for each in map(inventory.read, others) if each is not None}
        port = next(port for port in range(FIRST_PORT, 2**16) if port not in taken)
        project = "-".join([*re.findall("[a-z0-9]+", local_project.lower()), "hosts"])
        listed = Inventory(project=project, port=port, machines=dict(zip(FIVE, machines, strict=False)))
        inventory.write(listed, home)
    if not (home / COMPOSE_FILE).exists():
        (home / COMPOSE_FILE).write_bytes(_TEMPLATE.read_bytes())
    make_kept_directory(listed, home)
    # A cluster that has run here may be the production one, which needs its backup until it moves.
    if not (local_cluster.has_been_started(home) and local_cluster.shares_settings(host, home)):
        outcomes |= local_cluster.separate(host, home)
    return outcomes
