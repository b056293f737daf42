"""`replog init`: write a deployment into the current directory."""

from __future__ import annotations

import re
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Final

import typer

from replog.cli import values
from replog.cli.exit_codes import EXIT_USAGE
from replog.cli.groups import Commands
from replog.cli.output import JSON_OPTION, print_result, print_warning, say
from replog.deploy import env_file, layout
from replog.deploy.cluster import FIVE
from replog.deploy.host import Failure, Host
from replog.deploy.project_name import name_generated_project
from replog.deploy.scaffold import SAMPLE, Choices, find_home, write_project
from replog.errors import ConfigError
from replog.server.local_files import taken_port
from replog.server.state_machine import KEY_VALUE, MACHINE_HELP, check_machine, module_names

_FIRST_PORT: Final = 7001

app = Commands()


@app.command(short_help="Write a Docker Compose deployment into the current directory.")
def init(
    machine: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[MACHINE]...", parser=values.word, help=f"{MACHINE_HELP} Default: kv, the key-value store."
        ),
    ] = None,
    sample: Annotated[
        bool, typer.Option("--sample", help="Also write a sample class with a test, and host it.")
    ] = False,
    systemd: Annotated[bool, typer.Option("--systemd", help="Also write the systemd unit.")] = False,
    monitoring: Annotated[
        bool, typer.Option("--monitoring", help="Also write the Prometheus alerts and the Grafana dashboard.")
    ] = False,
    helm: Annotated[bool, typer.Option("--helm", help="Also write the Helm chart.")] = False,
    as_json: bool = JSON_OPTION,
) -> None:
    """Write a Docker Compose deployment of the project in the current directory.

    Commit the files, and run this command again in each clone, which gives that clone its own
    cluster. Existing files are kept. If the directory already uses Docker, the deployment goes
    into the subdirectory replog-cluster.
    """
    chosen = ",".join(machine) if machine else SAMPLE if sample else None
    if chosen is not None:
        check_machine("MACHINE", chosen)
        if not chosen.isprintable() or {"$", "#"} & set(chosen):
            raise ConfigError("MACHINE", chosen, "one line without $ or #, which Compose would interpret")
    host = Host()
    home = find_home(host)
    try:
        hosted, files = write_project(
            host, home, Choices(app=chosen, sample=sample, systemd=systemd, monitoring=monitoring, helm=helm)
        )
    except Failure as failure:
        say(f"replog: {failure}", stderr=True)
        raise typer.Exit(EXIT_USAGE) from None
    if home != Path() and files[".dockerignore"] != "kept":
        print_warning(
            ".dockerignore now keeps .git, *.env, .env.* and keys out of your other images too; "
            "add a line such as `!.env.production` for a file that one of them needs"
        )
    local = str(home / env_file.FILE)
    former = env_file.recorded(host, local).get("COMPOSE_PROJECT_NAME")
    name = name_generated_project(host, str(home))
    if name != former:
        _avoid_taken_ports(host, local)
    for module in module_names(hosted):
        if doubt := _doubt_about(module, hosted):
            print_warning(doubt)

    port = host.variable("REPLOG_PORT_1") or env_file.recorded(host, local).get("REPLOG_PORT_1", str(_FIRST_PORT))
    endpoint = f"127.0.0.1:{port}"
    certificates = str(home / layout.CLIENT)
    hint = "To host your own class instead, run `replog init MODULE:CLASS` before the first start."
    print_result(
        as_json,
        {"project": name, "app": hosted, "files": files, "endpoint": endpoint, "certificates": certificates},
        *(f"{outcome:<9}{path}" for path, outcome in files.items()),
        f"The project {name} hosts {'the key-value store' if hosted == KEY_VALUE else hosted}.",
        *([hint] if chosen is None and hosted == KEY_VALUE else []),
        f"Start it with: {'' if home == Path() else f'cd {home} && '}docker compose up --detach",
        f"Its first node will be at {endpoint}, and your client certificate in {certificates}.",
    )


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


def _avoid_taken_ports(host: Host, path: str) -> None:
    """Record other ports if another cluster is listening on this one's."""
    present = env_file.recorded(host, path).get("REPLOG_PORT_1", "")
    wanted = int(present) if present.isdecimal() and int(present) < 60_000 else _FIRST_PORT
    first = next((port for port in range(wanted, wanted + 1000, 10) if taken_port(port, len(FIVE)) is None), wanted)
    if first != wanted:
        env_file.record(
            host, {f"REPLOG_PORT_{number + 1}": str(first + number) for number in range(len(FIVE))}, path=path
        )
