"""Writes the pages that keep the links of earlier releases working, from `redirects.toml`.

A web server never sees the anchor of a link, and the sections of one former page may now be on
several pages. So each redirect is a page that lists the new places as ordinary links, which the
strict build checks, and a script follows the link that belongs to the anchor.
"""

from __future__ import annotations

import posixpath
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

_SCRIPT: Final = """\
<script>
location.replace((
  document.querySelector(`a[id="${CSS.escape(location.hash.slice(1))}"] + a`)
  ?? document.querySelector("#moved-page + a")
).href)
</script>
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Redirect:
    """Where the subjects of a former page are now. Paths are relative to `docs/`."""

    page: str
    """The target of a link without an anchor, or with an unknown one."""
    sections: Mapping[str, str] = field(default_factory=dict)
    """The target of each former anchor."""


def load() -> dict[str, Redirect]:
    """Map the path of each former page to its redirect."""
    tables = tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))
    return {former: Redirect(**table) for former, table in tables.items()}


def render(former: str, redirect: Redirect) -> str:
    """Return the Markdown of the page that takes the place of the page `former`."""

    def link(anchor: str, text: str, target: str) -> str:
        return f'<a id="{anchor}"></a>[{text}]({posixpath.relpath(target, posixpath.dirname(former) or ".")})'

    lines = ["# This page has moved", "", f"Continue at {link('moved-page', 'its new place', redirect.page)}.", ""]
    lines += [f"- {link(anchor, f'`#{anchor}`', target)}" for anchor, target in redirect.sections.items()]
    return "\n".join([*lines, "", _SCRIPT])
