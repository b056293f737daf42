"""Writes the files of `replog init` into the current directory."""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from replog.deploy import env_file, layout
from replog.deploy.host import Failure, Host, Streams
from replog.deploy.repack import write_wheel

SAMPLE: Final = "visits:Visits"
_TEMPLATES: Final = Path(__file__).with_name("templates")
_IGNORE_HEADING: Final = "# replog:"


@dataclass(frozen=True, slots=True, kw_only=True)
class Choices:
    app: str | None
    """What the nodes host. None keeps the present setting, or selects the key-value store."""
    sample: bool = False
    systemd: bool = False
    monitoring: bool = False
    helm: bool = False


def find_home(host: Host) -> Path:
    """Return the directory of the compose file. The user's own Compose project keeps its place."""
    for directory in (".", layout.SUBDIRECTORY):
        if layout.generated_compose_file(host, directory):
            return Path(directory)
    dockerfile = host.read("Dockerfile")
    is_taken = (
        any(Path(name).exists() for name in layout.COMPOSE_FILES)
        or (dockerfile is not None and "replog.deploy.image" not in dockerfile)
        or Path(env_file.FILE).is_dir()  # a virtual environment
        or "COMPOSE_FILE" in env_file.recorded(host)
        # All clones would get the project's name from a `.env` that is committed.
        or host.run("git", "ls-files", "--error-unmatch", env_file.FILE, streams=Streams.SILENT).has_succeeded
    )
    return Path(layout.SUBDIRECTORY if is_taken else ".")


def write_project(host: Host, home: Path, choices: Choices) -> tuple[str, dict[str, str]]:
    """Write the files that are missing. Returns what the nodes host, and each file's outcome."""
    settings = home / layout.SETTINGS
    present = host.read(str(settings))
    former = None if present is None else env_file.parse(present).get("REPLOG_APP", "kv")
    app = choices.app or former or "kv"
    if former is not None and app != former:
        if present != _render("settings.env", home, former):
            raise Failure(f"{settings} was edited, and selects {former}; set REPLOG_APP there. Nothing was changed")
        settings.unlink()

    # The rules come first, so that nothing private exists without them.
    rules = {home / ".gitignore": "gitignore", Path(".dockerignore"): "dockerignore"}
    outcomes = {str(path): _add_rules(host, path, _render(name, home, app)) for path, name in rules.items()}
    for path, text in _files(host, home, app, choices):
        outcomes[str(path)] = "kept" if os.path.lexists(path) else "created"
        if outcomes[str(path)] == "created":
            host.append(str(path), text)
    if former not in (None, app):
        outcomes[str(settings)] = "replaced"
    _write_local_files(host, home)
    return app, outcomes


def _render(template: str, home: Path, app: str) -> str:
    values = {
        "app": app,
        "home": "" if home == Path() else f"{home}/",
        "context": "." if home == Path() else "..",
        "python": "{}.{}".format(*sys.version_info),
        "extras": "speed,s3,age,otel" + (",disk" if app == "kv" else ""),
    }
    text = (_TEMPLATES / f"{template}.in").read_text(encoding="utf-8")
    return re.sub(r"@(\w+)@", lambda found: values[found[1]], text)


def _shipped(name: str) -> Path:
    """Return a file of `cluster/`. The wheel has those in `templates`, and a checkout does not."""
    return _TEMPLATES / name if (_TEMPLATES / name).exists() else _TEMPLATES.parents[2] / "cluster" / name


def _files(host: Host, home: Path, app: str, choices: Choices) -> Iterator[tuple[Path, str]]:
    compose_file = layout.generated_compose_file(host, str(home)) or "compose.yaml"
    rendered = {
        home / compose_file: "compose.yaml",
        home / "Dockerfile": "Dockerfile",
        home / layout.SETTINGS: "settings.env",
    }
    if choices.sample:
        rendered |= {Path(name): Path(name).name for name in ("visits.py", "tests/test_visits.py", "pyproject.toml")}
    yield from ((path, _render(template, home, app)) for path, template in rendered.items())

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
            text = text.replace("\napp: kv\n", f"\napp: {json.dumps(app)}\n")
        yield home / name, text


def _add_rules(host: Host, path: Path, rules: str) -> str:
    """Append to an ignore file once, so that a rule that the user deletes stays deleted."""
    present = host.read(str(path))
    if present and _IGNORE_HEADING in present:
        return "kept"
    host.append(str(path), f"\n{rules}" if present else rules)
    return "created" if present is None else "extended"


def _write_local_files(host: Host, home: Path) -> None:
    (home / layout.LOCAL).mkdir(exist_ok=True)
    (home / layout.LOCAL / ".gitignore").write_text("*\n", encoding="utf-8")
    (home / layout.CLIENT).mkdir(mode=0o700, exist_ok=True)  # Docker would create it for root
    if not (secrets := home / layout.SECRETS).exists():
        host.create_private(
            str(secrets), "# Variables for the nodes that must stay out of git, such as S3 credentials.\n"
        )
    write_wheel(home / layout.WHEELS)
