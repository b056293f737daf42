"""Keeps a cluster under `docker compose` away from the hosts' backup location and secrets.

On one host, `compose.yaml` runs the production cluster, with `replog.env` and the secrets. Once the
hosts have that role, the file must read `replog.local.env` instead of the secrets. That change is
made in the file itself, so that git carries it to clones in which no command of replog runs.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from replog.deploy import layout, pin
from replog.deploy.host import Host
from replog.deploy.layout import LOCAL_SETTINGS, SECRETS
from replog.security.pem import write_file

_TEMPLATE: Final = Path(__file__).parents[1] / "templates/local.env.in"
_OWN_ID: Final = "\n# This cannot change after the first start.\nREPLOG_CLUSTER_ID=compose-local\n"
_USE_OF_SECRETS: Final = re.compile(rf"""(?m)^([^#\n]*[ \t\[,"'](?:\./)?){re.escape(SECRETS)}(?![\w.:-])""")
_NOTE: Final = f"# Only the hosts get {SECRETS}. These nodes are for development, and read {LOCAL_SETTINGS}."
"""The path in this comment keeps `layout.generated_compose_file` recognizing the file."""


def has_been_started(home: Path) -> bool:
    """Whether this clone has run a cluster under `docker compose`, which issues its certificate."""
    return any((home / layout.CLIENT).glob("*"))


def shares_settings(host: Host, home: Path) -> bool:
    """Whether a cluster under `docker compose` would get the hosts' backup location and secrets."""
    name = layout.generated_compose_file(host, str(home))
    return name is not None and _USE_OF_SECRETS.search(host.read(str(home / name)) or "") is not None


def separate(host: Host, home: Path, *, changes_id: bool = False) -> dict[str, str]:
    """Give the local cluster settings of its own. Returns the outcome of each file that changed.

    A data directory opens only with its cluster id, so that can change only in a new project.
    """
    outcomes: dict[str, str] = {}
    if (name := layout.generated_compose_file(host, str(home))) is None:
        return outcomes
    if not (settings := home / LOCAL_SETTINGS).exists():
        host.append(str(settings), _TEMPLATE.read_text(encoding="utf-8") + (_OWN_ID if changes_id else ""))
        outcomes[str(settings)] = "created"
    if shares_settings(host, home):
        path = home / name
        host.check_plain_text(str(path))
        text = path.read_bytes().decode(errors="surrogateescape")
        newline = "\r\n" if "\r\n" in text else "\n"
        text = _USE_OF_SECRETS.sub(rf"\g<1>{LOCAL_SETTINGS}", text) + f"{newline}{_NOTE}{newline}"
        write_file(str(path.resolve()), text.encode(errors="surrogateescape"), path.stat().st_mode & 0o777)
        outcomes[str(path)] = "changed"
        pin.unpin(home)  # its copies have the secrets too
    return outcomes
