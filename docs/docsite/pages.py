"""Adapts Markdown that is written to be read in the repository to the documentation site."""

from __future__ import annotations

import posixpath
import re
from pathlib import Path
from typing import Final

ROOT_PAGES: Final = {
    "CHANGELOG.md": "changelog.md",
    "CONTRIBUTING.md": "contributing.md",
    "SECURITY.md": "security-policy.md",
    "cluster/README.md": "checkout.md",
}
"""Files outside of `docs/` that the site includes, and their paths there."""

_CODE_OR_LINK: Final = re.compile(
    r"(?P<fence>^ *`{3,})(?s:.*?)^(?P=fence)|`[^`\n]*`"
    r"|\[(?P<text>(?:`[^`]*`|[^\[\]`])*)\]\((?!\w+:|#)(?P<path>[^)#]+)(?P<anchor>#[^)]*)?\)",
    re.MULTILINE,
)
_LIST_ITEM: Final = re.compile(r"(?:[-*+]|\d+\.) +")


def relink(markdown: str, root: Path, source: str, page: str) -> str:
    """Point links at pages of the site, and render links to source files as plain paths.

    `source` is the path of the text in the repository at `root`, and `page` its path in the site.
    A link to a missing file stays as it is, so that the build reports it.
    """

    def replace(link: re.Match[str]) -> str:
        if link["path"] is None:
            return link[0]
        target = posixpath.normpath(posixpath.join(posixpath.dirname(source), link["path"]))
        text, anchor = link["text"], link["anchor"] or ""
        if target.startswith("docs/"):
            target = target.removeprefix("docs/")
        elif not (root / target).exists():
            return link[0]
        elif target in ROOT_PAGES:
            target = ROOT_PAGES[target]
        elif target == "README.md":
            target, anchor = "index.md", ""
        elif example := re.fullmatch(r"examples(?:/(\w+)\.py)?", target):
            target, anchor = "examples.md", f"#{example[1]}py" if example[1] else ""
        else:
            shown = text.strip("`").partition(":")[0].rstrip("/")
            if shown == target or target.endswith(f"/{shown}"):
                return f"`{target}{text.strip('`').removeprefix(shown)}`"
            return f"{text} (`{target}`)"
        return f"[{text}]({posixpath.relpath(target, posixpath.dirname(page) or '.')}{anchor})"

    return _CODE_OR_LINK.sub(replace, markdown)


def reindent_lists(markdown: str) -> str:
    """Convert CommonMark lists for Python-Markdown.

    CommonMark aligns the content of an item with its text. Python-Markdown needs four spaces per
    level, and a blank line before a list and before an item that follows a nested block.
    """
    lines: list[str] = []
    columns: list[int] = []  # where the content of each open item starts
    fence = ""
    in_item = False  # the previous line belongs to the first paragraph of an item
    for line in markdown.split("\n"):
        text = line.lstrip(" ")
        indent = len(line) - len(text)
        while text and not fence and columns and indent < columns[-1]:
            columns.pop()
        extra = indent - (columns[-1] if columns else 0)
        item = _LIST_ITEM.match(text) if not fence and extra < 4 else None
        if item and not in_item and lines and lines[-1]:
            lines.append("")
        lines.append(" " * (4 * len(columns) + extra) + text if text else "")
        if marker := re.match("`{3,}", text):
            fence = "" if fence == marker[0] else fence or marker[0]
        in_item = bool(item) or (in_item and bool(text) and not marker)
        if item:
            columns.append(indent + item.end())
    return "\n".join(lines)
