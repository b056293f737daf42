"""MkDocs hooks: add the generated pages, and adapt the written ones to the site."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))  # MkDocs loads this file by its path

from docsite import pages, reference


def on_files(files: Files, config: MkDocsConfig) -> None:
    for source, page in pages.ROOT_PAGES.items():
        files.append(File.generated(config, page, abs_src_path=str(reference.ROOT / source)))
    for package in reference.PACKAGES:
        files.append(File.generated(config, f"reference/api/{package}.md", content=reference.api_page(package)))


def on_page_markdown(markdown: str, page: Page, **_: Any) -> str:
    path = page.file.src_uri
    if path.startswith("reference/api/"):
        page.meta["search"] = {"boost": 0.2}  # its many headings would outrank the guides
    source = {page: source for source, page in pages.ROOT_PAGES.items()}.get(path, f"docs/{path}")
    return reference.expand(pages.reindent_lists(pages.relink(markdown, reference.ROOT, source, path)))


def on_page_content(html: str, **_: Any) -> str:
    """Drop the `::` with which some docstrings introduce a code block."""
    return html.replace("<p>::</p>", "").replace("::</p>", ":</p>")
