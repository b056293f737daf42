"""Keeps the clusters on one host apart, by giving each directory a Compose project of its own.

Compose names a project after its directory, so two clones of one repository would share their
containers and volumes. `.env` therefore records a name, and the directory for which it was chosen.
"""

from __future__ import annotations

import os
import re
import secrets
from pathlib import Path, PurePosixPath

from replog.deploy import env_file, layout, pin
from replog.deploy.host import Failure, Host, Streams
from replog.deploy.one_host import MARKER, PROJECT_VARIABLE, OneHost, marked_directory


def _record(host: Host, values: dict[str, str], directory: str = ".") -> None:
    comment = f"{MARKER}{host.real_path(directory)}".replace("\n", " ")
    path = f"{directory}/{env_file.FILE}"
    former = env_file.recorded(host, path)
    if former.get(layout.KEEP_VARIABLE) == "true" and values[PROJECT_VARIABLE] != former.get(PROJECT_VARIABLE):
        values = values | {layout.KEEP_VARIABLE: ""}  # the next start may have to create volumes
    if values[PROJECT_VARIABLE] != former.get(PROJECT_VARIABLE):
        pin.unpin(Path(directory))  # the copies are those of the former project's release
    env_file.record(host, values, comment=comment, path=path)


def _new_name(base: str) -> str:
    return f"{'-'.join(re.findall('[a-z0-9]+', base.lower()[:40])) or 'replog'}-{secrets.token_hex(4)}"


def name_generated_project(host: Host, directory: str) -> str:
    """Record a project and an image for `replog init`, unless `directory` has its own.

    Returns the project's name. A directory that was moved keeps its name, and a copy gets another.
    """
    path = f"{directory}/{env_file.FILE}"
    values, marked = env_file.recorded(host, path), marked_directory(host, path)
    is_marked_here = host.real_path(marked) == host.real_path(directory)
    is_copy = bool(marked) and not is_marked_here and host.real_path(f"{marked}/{env_file.FILE}") is not None
    name, image = ("", "") if is_copy else (values.get(PROJECT_VARIABLE, ""), values.get("REPLOG_IMAGE", ""))
    if not (name and image and is_marked_here):
        name = name or _new_name(_base_name(host, directory))
        chosen = {PROJECT_VARIABLE: name, "REPLOG_IMAGE": image or f"{name}-node"}
        _record(host, chosen | _backups_of(host, name, directory), directory)
    return name


def _base_name(host: Host, directory: str) -> str:
    """Return the name of the repository's directory, with that of the service if it has several."""
    home = PurePosixPath(host.real_path(directory) or "")
    if not layout.is_below_project(host, directory):
        return home.name
    service = "" if home.name == layout.SUBDIRECTORY else home.name.removeprefix(layout.HOME_PREFIX)
    return f"{home.parent.name[:24]}-{service}"


def _backups_of(host: Host, name: str, directory: str) -> dict[str, str]:
    """Return the variable that gives the project `name` its own directory for backups.

    It is left out if the user has chosen a directory, or if the deployment already uses one.
    """

    values = env_file.recorded(host, f"{directory}/{env_file.FILE}")
    former, present = values.get(PROJECT_VARIABLE, ""), values.get(layout.BACKUPS_VARIABLE, "")
    if present:  # the default of the former name, perhaps in another user's home
        is_free = present.endswith(f"/replog/{former}/backups")
    else:
        compose_file = host.read(f"{directory}/{layout.generated_compose_file(host, directory)}") or ""
        is_free = layout.BACKUPS_VARIABLE in compose_file and not host.real_path(f"{directory}/replog-backups")
    backups = layout.kept_directory(name) / "backups"
    return {layout.BACKUPS_VARIABLE: backups.as_posix()} if is_free and name != former else {}


def create_backup_directory(host: Host, directory: str) -> str:
    """Create the recorded directory for backups, and return its path if it is new.

    Docker would create it too, but would give its parents in the user's home to root.
    """
    local = f"{directory}/{env_file.FILE}"
    backups = Path(env_file.recorded(host, local).get(layout.BACKUPS_VARIABLE, ""))
    if not backups.is_absolute() or os.path.lexists(backups):
        return ""
    try:
        backups.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        backups.mkdir()
    except OSError as error:
        remedy = f"set {layout.BACKUPS_VARIABLE} in {Path(local)}"
        host.say(f"warning: cannot create {backups} ({error.strerror}); {remedy}", stderr=True)
        return ""
    return str(backups)


def _current_name(cluster: OneHost) -> str:
    if name := env_file.setting(cluster.host, PROJECT_VARIABLE):
        return name
    if found := re.search(r'(?m)^name: "?([^"\n]+)', cluster.compose("config", streams=Streams.CAPTURED)):
        return found[1]
    directory = PurePosixPath(cluster.host.real_path(".") or "").name  # Compose 1 prints no name
    return re.sub(r"[^a-z0-9_-]", "", directory.lower())


def _check_name(host: Host, name: str, current: str) -> None:
    if name != current and not re.fullmatch(r"[a-z0-9]+([_-][a-z0-9]+)*", name):
        raise Failure(f"invalid project name {name}: use lowercase letters and digits, joined by - or _")
    if (host.variable(PROJECT_VARIABLE) or name) != name:
        raise Failure(f"{PROJECT_VARIABLE} in the shell overrides {name}; unset it")


def setup(cluster: OneHost, name: str) -> None:
    """Record the project `name`. Without one, keep this directory's cluster or name a new one."""
    host = cluster.host
    if not cluster.is_generated:
        name = _set_up_checkout(cluster, name)
    elif name:
        _check_name(host, name, env_file.setting(host, PROJECT_VARIABLE))
        _record(host, {PROJECT_VARIABLE: name, "REPLOG_IMAGE": f"{name}-node"} | _backups_of(host, name, "."))
    else:
        name = name_generated_project(host, ".")
    if cluster.is_generated:
        create_backup_directory(host, ".")
    cluster.pull_missing_image()
    host.say(f"This checkout's project is {name}. Keep .env, which records that.")
    if not cluster.is_generated and not env_file.setting(host, "REPLOG_BACKUP_VOLUME"):
        cluster.warn(
            "warning: `down --volumes` deletes this cluster's /backups; cluster/README.md shows how to move them"
        )


def _set_up_checkout(cluster: OneHost, name: str) -> str:
    """A checkout of replog may have started a cluster under Compose's default name."""
    host = cluster.host
    if host.real_path("docker-compose.yml") is None:
        raise Failure("run this in the directory of docker-compose.yml")
    volumes = set(cluster.docker("volume", "ls", "--quiet").split())

    def has_volumes(project: str) -> bool:
        return any(re.fullmatch(rf"{re.escape(project)}_(authority|backups|node[1-5])", each) for each in volumes)

    current, owner = _current_name(cluster), cluster.owner()
    if name:
        _check_name(host, name, current)
    elif cluster.is_named_here() or cluster.is_here(owner):
        name = current
    elif not owner and has_volumes(current):
        raise Failure(
            f"the project {current} has volumes, and nothing shows whose they are; nothing was changed.\nIf they are"
            f" this checkout's, run `{cluster.program} setup {current}`. For a separate cluster, pass another name."
        )
    else:
        name = _new_name("replog")
    if name != current or not cluster.is_here(marked_directory(host)):
        values = {PROJECT_VARIABLE: name}
        if not has_volumes(name):  # an existing cluster keeps its images and its backups
            defaults = (
                ("REPLOG_IMAGE", f"{name}-node", f"{current}-node"),
                ("REPLOG_PATRONI_IMAGE", f"{name}-patroni", f"{current}-patroni"),
                ("REPLOG_BACKUP_VOLUME", "./backups", ""),
            )
            values |= {key: new for key, new, former in defaults if env_file.setting(host, key) in ("", former)}
        _record(host, values)
    return name
