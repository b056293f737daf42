"""Local clusters that ``python -m cluster up`` created before there were certificates."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

from replog.server.config_file import render
from replog.server.local import LocalCluster
from replog.server.local_files import LocalNode, certify, write_atomically


def choose_transport_security(cluster: LocalCluster, *, insecure: bool) -> bool:
    """Give certificates (or `insecure`) to the nodes whose config file has neither.

    Returns whether there were any. An interrupted call is completed by the next one.
    """
    nodes = [local for local in cluster.nodes.values() if _is_undecided(local)]
    if nodes and not insecure:
        certify(cluster.directory, nodes)
    for local in nodes:
        section, setting = (
            ("process", {"insecure": True}) if insecure else ("node", {"certificates": local.certificates})
        )
        # The text is edited, not rewritten, so that the operator's comments stay.
        text = Path(local.config_path).read_text(encoding="utf-8")
        header = re.search(rf"^\[{section}\].*\n", text, re.MULTILINE)
        added = render({section: setting})
        text = text[: header.end()] + added.partition("\n")[2] + text[header.end() :] if header else f"{text}\n{added}"
        write_atomically(local.config_path, text)
    return bool(nodes)


def _is_undecided(local: LocalNode) -> bool:
    try:
        document = tomllib.loads(Path(local.config_path).read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return False  # the node reports what is wrong with its file
    node, process = document.get("node"), document.get("process", {})
    if not isinstance(node, dict) or not isinstance(process, dict) or "http_address" not in node:
        return False
    return not node.keys() & {"certificates", "tls_certificate"} and "insecure" not in process
