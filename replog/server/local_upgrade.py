"""Updates the configuration files of a local cluster that ``python -m cluster up`` created.

Those files have the removed setting `http_address`. The oldest ones also choose neither
certificates nor plaintext. A node refuses both, although the user has written neither.
"""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

from replog.server.config_file import render
from replog.server.local import LocalCluster
from replog.server.local_files import LocalNode, certify, write_atomically


def upgrade_files(cluster: LocalCluster, *, insecure: bool) -> list[str]:
    """Rewrite the files that need it, and return a description of each kind of change.

    An interrupted call is completed by the next one.
    """
    documents = {local: _read(local) for local in cluster.nodes.values()}
    old = [local for local, document in documents.items() if "http_address" in _table(document, "node")]
    undecided = [local for local in old if not _chooses_security(documents[local])]
    if undecided and not insecure:
        certify(cluster.directory, undecided)
    for local in old:
        # The text is edited, not rewritten, so that the operator's comments stay.
        text = re.sub(r"(?m)^http_address\s*=.*\n?", "", Path(local.config_path).read_text(encoding="utf-8"))
        if local in undecided and insecure:
            text = _with_setting(text, "process", "insecure", True)
        elif local in undecided:
            text = _with_setting(text, "node", "certificates", local.certificates)
        write_atomically(local.config_path, text)
    changes = ["had the setting http_address: /metrics, /livez and /readyz are now at each node's address"] * bool(old)
    if undecided and not insecure:
        changes.append("had no certificates: they were created, and clients need them now")
    return changes


def _read(local: LocalNode) -> dict[str, object]:
    try:
        return tomllib.loads(Path(local.config_path).read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return {}  # the node reports what is wrong with its file


def _table(document: dict[str, object], section: str) -> dict[str, object]:
    table = document.get(section)
    return table if isinstance(table, dict) else {}


def _chooses_security(document: dict[str, object]) -> bool:
    has_certificates = not _table(document, "node").keys().isdisjoint({"certificates", "tls_certificate"})
    return has_certificates or "insecure" in _table(document, "process")


def _with_setting(text: str, section: str, name: str, value: object) -> str:
    added = render({section: {name: value}})
    if header := re.search(rf"(?m)^\[{section}\].*\n", text):
        return text[: header.end()] + added.partition("\n")[2] + text[header.end() :]
    return f"{text}\n{added}"
