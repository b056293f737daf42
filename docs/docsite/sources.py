"""`python -m docs.docsite.sources` writes the site's sources, which `zensical build` then renders.

The pages in `docs/` are written to be read in the repository. The sources are adapted copies of
them, together with the API reference.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from . import pages, reference

TARGET: Final = reference.ROOT / "build" / "docs"
"""This is `docs_dir` in `zensical.toml`."""
_DOCS: Final = reference.ROOT / "docs"
_NOT_SEARCHED: Final = "---\nsearch:\n  exclude: true\n---\n\n"


def written_pages() -> dict[str, str]:
    """Map the path of each written page in the site to its path in the repository."""
    found = (path.relative_to(_DOCS).as_posix() for path in sorted(_DOCS.rglob("*.md")))
    return {page: f"docs/{page}" for page in found} | {page: source for source, page in pages.ROOT_PAGES.items()}


def api_pages() -> dict[str, str]:
    """Map the path of each page of the API reference to its package."""
    return {f"reference/api/{package}.md": package for package in reference.PACKAGES}


def _texts() -> Iterator[tuple[str, str]]:
    for page, source in written_pages().items():
        text = (reference.ROOT / source).read_text(encoding="utf-8")
        yield page, reference.expand(pages.reindent_lists(pages.relink(text, reference.ROOT, source, page)))
    for page, package in api_pages().items():
        # Its thousands of headings would outrank the guides. A search finds the overview instead.
        yield page, _NOT_SEARCHED + reference.api_page(package)


def write(target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(_DOCS, target, ignore=shutil.ignore_patterns("docsite", "__pycache__", "*.md"))
    for page, text in _texts():
        (target / page).parent.mkdir(exist_ok=True)
        (target / page).write_text(text, encoding="utf-8")


if __name__ == "__main__":
    write(TARGET)
