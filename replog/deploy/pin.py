"""Keeps a plain `docker compose up` from changing the containers of a cluster on one host.

After a rollback or a rejected upgrade, the clone's files describe another release than the one that
runs, and Compose would deploy that to all nodes at once. `COMPOSE_FILE` in `.env` then names copies
of the running release's files. While the containers are not all of one release, no files describe
them, so `up` is blocked by a volume that does not exist. Compose checks for that first.
"""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from pathlib import Path
from typing import Final

from replog.deploy import env_file, git, layout, release_files
from replog.deploy.host import Host
from replog.deploy.release_files import Files

VARIABLE: Final = "COMPOSE_FILE"
_ANCHOR: Final = ".env.release.yaml"
"""Compose resolves paths from the directory of its first file. `.dockerignore` has this name."""
_COMMENT: Final = (
    "# The files of the release that runs. The next `replog compose upgrade` removes this and the next line."
)
_LINES: Final = re.compile(rf"(?m)^(?:\r?\n)?(?:{re.escape(_COMMENT)}\r?\n)?{VARIABLE}={re.escape(_ANCHOR)}.*\n?")
_EMPTY: Final = "services: {}\n"
_BLOCKING: Final = """\
services:
  certificates:
    volumes: ["unfinished:/unfinished"]
volumes:
  unfinished: {external: true, name: a-release-is-unfinished--run-replog-compose-upgrade-or-rollback}
"""


def separator(host: Host) -> str:
    return env_file.setting(host, "COMPOSE_PATH_SEPARATOR") or os.pathsep


def own_value(host: Host) -> str:
    """Return the `COMPOSE_FILE` that the user has set."""
    text = _LINES.sub("", host.read(env_file.FILE) or "")
    return host.variable(VARIABLE) or env_file.parse(text).get(VARIABLE, "")


def pinned_files(host: Host) -> list[str]:
    """Return the copies that Compose reads; empty if it reads the user's own files."""
    first, *copies = env_file.setting(host, VARIABLE).split(separator(host))
    return copies if first == _ANCHOR else []


def is_blocking(host: Host) -> bool:
    return bool(pinned_files(host)) and host.read(_ANCHOR) == _BLOCKING


def is_broken(host: Host, home: Path) -> bool:
    """Whether `.env` names copies that were deleted, so that Compose fails."""
    is_pinned = _LINES.search(host.read(str(home / env_file.FILE)) or "") is not None
    return is_pinned and not ((home / _ANCHOR).exists() and _directories(home))


def pin(host: Host, files: Files, *, blocks: bool) -> None:
    """Each state in between is safe, because one write of `.env` switches to the new copies."""
    former = _directories(Path())
    directory = Path(layout.LOCAL, Path(tempfile.mkdtemp(prefix="pinned-", dir=layout.LOCAL)).name)
    value = separator(host).join([_ANCHOR, *release_files.write_copies(host, files, layout.SECRETS, directory)])
    git.ignore(host, host.real_path(".") or ".", _ANCHOR)
    if blocks or not former:
        _replace(Path(_ANCHOR), _BLOCKING if blocks else _EMPTY)
    own = _LINES.sub("", _text_of(Path(env_file.FILE))).removesuffix("\n")
    _replace(Path(env_file.FILE), f"{own}\n\n{_COMMENT}\n{VARIABLE}={value}\n")
    _replace(Path(_ANCHOR), _BLOCKING if blocks else _EMPTY)
    for each in former:
        shutil.rmtree(each)


def unpin(home: Path = Path()) -> None:
    if (path := home / env_file.FILE).is_file() and _LINES.search(text := _text_of(path)):
        _replace(path, _LINES.sub("", text))
    (home / _ANCHOR).unlink(missing_ok=True)
    for each in _directories(home):
        shutil.rmtree(each)


def _directories(home: Path) -> list[Path]:
    return [*(home / layout.LOCAL).glob("pinned-*")]


def _text_of(path: Path) -> str:
    """Unlike `Host.read`, this keeps the user's line ends."""
    return path.read_bytes().decode(errors="surrogateescape") if path.exists() else ""


def _replace(path: Path, text: str) -> None:
    from replog.security.pem import write_file  # a checkout has only the standard library, and never pins

    mode = path.stat().st_mode & 0o777 if path.exists() else 0o644
    write_file(str(path.resolve()), text.encode(errors="surrogateescape"), mode)
