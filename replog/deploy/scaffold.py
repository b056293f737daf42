"""Writes the files of `replog init` into the current directory."""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from replog.deploy import env_file, layout, pin
from replog.deploy.host import Failure, Host, Streams
from replog.deploy.repack import write_wheel

SAMPLE: Final = "visits:Visits"
_TEMPLATES: Final = Path(__file__).with_name("templates")
_IGNORE_HEADING: Final = "# replog:"
_PROVISIONAL: Final = ". Until this default is started or committed, `replog init NAME` replaces it."
_DISK_ENGINE: Final = """
# The disk engine of the key-value store has no wheels for Python 3.15 and newer.
RUN python3 -c "import sys; sys.exit(sys.version_info < (3, 15))" \\
 || /opt/replog/bin/pip install --find-links /wheels "$(echo /wheels/replog-[0-9]*.whl)[disk]\""""
_SERVICE_PORT: Final = 7100
"""Inside a container. It is fixed, so that the compose file survives a change of `default_port`."""
_OTHER_DIRECTORIES: Final = ("backups", "chart", "cluster", "monitoring")
_NAMES_LIBRARIES: Final = re.compile(r".*\.py|pyproject\.toml|requirements.*\.(txt|in)|Pipfile")


@dataclass(frozen=True, slots=True, kw_only=True)
class Deployment:
    """One service of the project."""

    home: Path
    service: str
    app: str
    """What the nodes host."""
    port: int | None = None
    """The `default_port` of its service: 0 if it is not known, and None without such a service."""
    is_provisional: bool = False
    """The user has named no service, so the first one that they name replaces this default."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Choices:
    sample: bool = False
    systemd: bool = False
    monitoring: bool = False
    helm: bool = False


def first_home(host: Host) -> Path:
    """Return the home of a project's only service. The user's own Compose project keeps its place.

    Compose finds a project's name only in `.env`. If that file is not free, a subdirectory has one.
    """
    dockerfile = host.read("Dockerfile")
    is_taken = (
        any(Path(name).exists() for name in layout.COMPOSE_FILES)
        or (dockerfile is not None and "replog.deploy.image" not in dockerfile)
        or Path(env_file.FILE).is_dir()  # a virtual environment
        or "COMPOSE_FILE" in env_file.parse(host.read(env_file.FILE) or "")
        # All clones would get the project's name from a `.env` that is committed.
        or _is_committed(host, env_file.FILE)
        or uses_pydantic_settings(host)
    )
    return Path(layout.SUBDIRECTORY if is_taken else ".")


def further_home(names: Iterable[str], taken: Collection[Path]) -> Path:
    """Return a home for one of several services, with the first of `names` that is unused."""
    paths = (Path(layout.HOME_PREFIX + name) for name in names if name not in _OTHER_DIRECTORIES)
    return next(path for path in paths if path not in taken and not os.path.lexists(path))


def present_homes(host: Host) -> list[Path]:
    """Return the homes, including those whose compose file was deleted to get the current one."""
    incomplete = (
        home
        for home in (Path(), *Path().glob(f"{layout.HOME_PREFIX}*"))
        if os.path.exists(home / layout.SECRETS) and not any((home / name).exists() for name in layout.COMPOSE_FILES)
    )
    return sorted({*map(Path, layout.homes(host)), *incomplete})


def _is_committed(host: Host, path: str) -> bool:
    return host.run("git", "ls-files", "--error-unmatch", path, streams=Streams.SILENT).has_succeeded


def uses_pydantic_settings(host: Host) -> bool:
    """Whether the project uses pydantic-settings, which rejects unknown variables in `.env`."""
    if Path(env_file.FILE).is_file() and find_spec("pydantic_settings") is not None:
        return True
    for parent, directories, names in os.walk("."):
        is_foreign = "pyvenv.cfg" in names or "conda-meta" in directories  # a virtual environment
        directories[:] = [each for each in directories if not (is_foreign or each[0] == "." or each == "node_modules")]
        for name in filter(_NAMES_LIBRARIES.fullmatch, names):
            with suppress(OSError):
                if re.search(r"pydantic[-_]settings", host.read(f"{parent}/{name}") or ""):
                    return True
    return False


def is_provisional(host: Host, home: Path) -> bool:
    """Whether `home` has the default of a bare `replog init`, which nobody has used yet."""
    settings = home / layout.SETTINGS
    default = Deployment(home=home, service="kv", app="kv", is_provisional=True)
    return (
        host.read(str(settings)) == _render("settings.env", default)
        and not any((home / layout.CLIENT).glob("*"))
        and not _is_committed(host, str(settings))
    )


def is_unedited(host: Host, home: Path) -> bool:
    """Whether the settings are as written. Comments differ between releases, and do not count."""
    written = Deployment(home=home, service="", app=layout.app_of(host, str(home)) or "kv")
    present = host.read(str(home / layout.SETTINGS)) or ""
    return env_file.parse(present) == env_file.parse(_render("settings.env", written))


def check_settings(host: Host, deployment: Deployment) -> None:
    """Raise `Failure` if the application would change in settings that the user has edited."""
    settings, former = deployment.home / layout.SETTINGS, layout.app_of(host, str(deployment.home))
    if former is None or former == deployment.app:
        return
    if not is_unedited(host, deployment.home):
        raise Failure(f"{settings} was edited, and selects {former}; set REPLOG_APP there. Nothing was changed")


def write_deployment(host: Host, deployment: Deployment, choices: Choices) -> dict[str, str]:
    """Write the files that are missing, after `check_settings`. Returns each file's outcome."""
    home = deployment.home
    # The rules come first, so that nothing private exists without them.
    is_new = layout.generated_compose_file(host, str(home)) is None
    rules = {home / ".gitignore": "gitignore", Path(".dockerignore"): "dockerignore"}
    outcomes = {
        str(path): _add_rules(host, path, _render(name, deployment), f"{home}/" if is_new and home != Path() else None)
        for path, name in rules.items()
    }
    for path in rules:
        if _add_data_rules(host, path, _render("dataignore", deployment)) and outcomes[str(path)] == "kept":
            outcomes[str(path)] = "extended"
    for path, text in _files(host, deployment, choices):
        outcomes[str(path)] = "kept" if os.path.lexists(path) else "created"
        if outcomes[str(path)] == "created":
            host.append(str(path), text)
    if _select_app(host, deployment):
        outcomes[str(home / layout.SETTINGS)] = "replaced"
    if pin.is_broken(host, home):
        pin.unpin(home)
    return outcomes | _write_local_files(host, home)


def _select_app(host: Host, deployment: Deployment) -> bool:
    """Make the settings name the application, and return whether that has changed them."""
    path = deployment.home / layout.SETTINGS
    is_chosen_now = not deployment.is_provisional and is_provisional(host, deployment.home)
    if layout.app_of(host, str(deployment.home)) == deployment.app and not is_chosen_now:
        return False
    text = (host.read(str(path)) or "").replace(_PROVISIONAL, "")
    text = re.sub(r"(?m)^.*\bREPLOG_APP[ \t]*=.*$", lambda _: f"REPLOG_APP={deployment.app}", text)
    path.write_text(text, encoding="utf-8", errors="surrogateescape")
    return True


def _render(template: str, deployment: Deployment) -> str:
    home = deployment.home
    values = {
        "app": deployment.app,
        "quoted_app": json.dumps(deployment.app, ensure_ascii=False),
        "cluster": deployment.service,
        "provisional": _PROVISIONAL if deployment.is_provisional else "",
        "home": "" if home == Path() else f"{home}/",
        "context": "." if home == Path() else "..",
        "python": "{}.{}".format(*sys.version_info),
        "disk": _DISK_ENGINE if deployment.app == "kv" else "",
    }
    has_port = deployment.port is not None
    values["service_address"] = f"\n  REPLOG_SERVICE_BIND_ADDRESS: 0.0.0.0:{_SERVICE_PORT}" if has_port else ""
    for number in range(1, 6):
        published = f"${{{layout.SERVICE_PORT_VARIABLE.format(number)}:-{layout.FIRST_SERVICE_PORT + number - 1}}}"
        values[f"service_port_{number}"] = f', "127.0.0.1:{published}:{_SERVICE_PORT}"' if has_port else ""
    text = (_TEMPLATES / f"{template}.in").read_text(encoding="utf-8")
    return re.sub(r"@(\w+)@", lambda found: values[found[1]], text)


def _shipped(name: str) -> Path:
    """Return a file of `cluster/`. The wheel has those in `templates`, and a checkout does not."""
    return _TEMPLATES / name if (_TEMPLATES / name).exists() else _TEMPLATES.parents[2] / "cluster" / name


def _files(host: Host, deployment: Deployment, choices: Choices) -> Iterator[tuple[Path, str]]:
    home = deployment.home
    compose_file = layout.generated_compose_file(host, str(home)) or "compose.yaml"
    rendered = {
        home / compose_file: "compose.yaml",
        home / "Dockerfile": "Dockerfile",
        home / layout.SETTINGS: "settings.env",
    }
    if choices.systemd:
        rendered[home / "replog.toml"] = "replog.toml"
    if choices.sample:
        rendered |= {Path(name): Path(name).name for name in ("visits.py", "tests/test_visits.py", "pyproject.toml")}
    yield from ((path, _render(template, deployment)) for path, template in rendered.items())

    copied = {}
    if choices.systemd:
        copied["replog.service"] = _shipped("systemd/replog.service")
    if choices.monitoring:
        copied["replog-monitoring/alerts.yml"] = _shipped("monitoring/alerts.yml")
        copied["replog-monitoring/dashboard.json"] = _shipped("monitoring/grafana/replog.json")
    if choices.helm:
        chart = _shipped("helm/replog")
        copied |= {f"replog-chart/{path.relative_to(chart)}": path for path in sorted(chart.rglob("*.*"))}
    for name, source in copied.items():
        text = source.read_text(encoding="utf-8")
        if source.name == "values.yaml":
            text = text.replace("\napp: kv\n", f"\napp: {json.dumps(deployment.app)}\n")
            if deployment.port is not None:
                text = text.replace("  ownPort: null\n", f"  ownPort: {deployment.port or _SERVICE_PORT}\n")
        yield home / name, text


def has_ignore_rules(host: Host) -> bool:
    """Whether an earlier run has written the rules that apply to all of the project's images."""
    return _IGNORE_HEADING in (host.read(".dockerignore") or "")


def _add_rules(host: Host, path: Path, rules: str, new_home: str | None) -> str:
    """Append to an ignore file once, so that a rule that the user deletes stays deleted.

    A file that has the rules for other homes gets only those that mention `new_home`.
    """
    host.check_plain_text(str(path))
    present = host.read(str(path))
    if present and _IGNORE_HEADING in present:
        missing = (line for line in rules.splitlines() if line not in present.splitlines())
        rules = "".join(f"{line}\n" for line in missing if new_home and new_home in line)
    if not rules:
        return "kept"
    host.append(str(path), f"\n{rules}" if present else rules)
    return "created" if present is None else "extended"


def _add_data_rules(host: Host, path: Path, rules: str) -> bool:
    """Append `rules` unless the file has their heading, and return whether they were missing."""
    if is_missing := rules.partition("\n")[0] not in (host.read(str(path)) or ""):
        host.append(str(path), f"\n{rules}")
    return is_missing


def _write_local_files(host: Host, home: Path) -> dict[str, str]:
    (home / layout.LOCAL).mkdir(exist_ok=True)
    (home / layout.CLIENT).mkdir(mode=0o700, exist_ok=True)  # Docker would create it for root
    outcomes = {}
    for path, text in {
        home / layout.LOCAL / ".gitignore": "*\n",
        home / layout.SECRETS: "# Secrets as NAME=VALUE, such as S3 credentials. They stay out of git.\n",
    }.items():
        outcomes[str(path)] = "kept" if path.exists() else "created"
        if not path.exists():
            host.create_private(str(path), text)
    former = {path: path.read_bytes() for path in (home / layout.WHEELS).glob("replog-[0-9]*.whl")}
    write_wheel(home / layout.WHEELS)
    outcomes |= dict.fromkeys(map(str, former), "deleted")
    for path in (home / layout.WHEELS).glob("replog-[0-9]*.whl"):
        is_same = former.get(path) == path.read_bytes()
        outcomes[str(path)] = "kept" if is_same else "replaced" if path in former else "created"
    return outcomes
