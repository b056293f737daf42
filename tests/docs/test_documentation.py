"""The pages in docs/ name only files, functions, commands and headings that are there."""

import ast
import re
import subprocess
import sys
import tomllib
from functools import cache
from pathlib import Path

import pytest

from replog.text.source import parse_source
from tests import ROOT

PAGES = (*sorted(ROOT.glob("*.md")), ROOT / "cluster/README.md", *sorted((ROOT / "docs").rglob("*.md")))
ARCHITECTURE = (ROOT / "docs" / "internals" / "architecture.md").read_text(encoding="utf-8")


@cache
def anchors(page: Path) -> set[str]:
    """Return the names that GitHub gives to the headings."""
    text = re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text(encoding="utf-8"))
    headings = re.findall(r"(?m)^#+ (.+)$", text)
    return {re.sub(r"[^\w\- ]", "", each.lower()).replace(" ", "-") for each in headings}


def leads_to_a_page(link: str) -> bool:
    """Whether the file and the anchor exist. `link` is relative to the repository."""
    path, _, anchor = link.partition("#")
    return (ROOT / path).exists() and (not anchor or anchor in anchors(ROOT / path))


@cache
def names_in(path: Path) -> frozenset[str]:
    """Functions, classes and what they have, as ``name``, ``Class.method`` and ``Class.field``."""
    found = set()
    for node in parse_source(path.read_text(encoding="utf-8")).body:
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            found.add(node.name)
        if isinstance(node, ast.ClassDef):
            found |= {
                f"{node.name}.{method.name}"
                for method in node.body
                if isinstance(method, ast.FunctionDef | ast.AsyncFunctionDef)
            } | {
                f"{node.name}.{field.target.id}"
                for field in node.body
                if isinstance(field, ast.AnnAssign) and isinstance(field.target, ast.Name)
            }
    return frozenset(found)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_link_leads_somewhere(page: Path) -> None:
    text = re.sub(r"```.*?```", "", page.read_text(encoding="utf-8"), flags=re.DOTALL)
    broken = []
    for link in re.findall(r"\]\((?!https?:)([^)]+)\)", text):
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            broken.append(link)

    assert broken == []


@pytest.mark.long
def test_every_link_in_a_message_or_an_alert_leads_somewhere() -> None:
    pattern = r"docs/[a-z/-]+\.md(#[a-z0-9_-]+)?"
    command = ["git", "grep", "-ohE", pattern, "--", "replog", "cluster", "examples", ":!*.md"]
    links = set(subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split())

    assert [link for link in sorted(links) if not leads_to_a_page(link)] == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_file_function_and_class_that_a_page_names_is_there(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    places = re.findall(r"`((?:replog|cluster|tests|examples)/[\w/.-]*)(?:: ([\w.]+))?`", text)
    places += [
        (str((page.parent / target).resolve().relative_to(ROOT)), name)
        for name, target in re.findall(r"\[`[\w/.]+: ([\w.]+)`\]\(([^)]+)\)", text)
    ]
    wrong = [
        f"{path}: {name}" if name else path
        for path, name in places
        if not (ROOT / path).exists() or (name and name not in names_in(ROOT / path))
    ]

    assert wrong == [], f"renamed or moved: correct {page.name}"


@pytest.mark.long
def test_every_method_that_the_architecture_names_is_there() -> None:
    named = set(re.findall(r"`([A-Z]\w+\.\w+)`", ARCHITECTURE))

    assert named
    assert named <= {name for path in (ROOT / "replog").rglob("*.py") for name in names_in(path)}


def test_the_overview_of_the_architecture_lists_each_package_and_module_once() -> None:
    table = ARCHITECTURE.partition("| Part | Packages and modules in `replog/` |")[2].partition("\n\n")[0]
    listed = [name for row in table.splitlines()[2:] for name in re.findall(r"`(\w+)`", row.split("|")[2])]
    packages = [path.parent.name for path in ROOT.glob("replog/*/__init__.py")]
    modules = [path.stem for path in ROOT.glob("replog/[!_]*.py")]

    assert sorted(listed) == sorted(packages + modules)


def test_the_architecture_draws_the_layers_that_the_import_linter_checks() -> None:
    linter = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["tool"]["importlinter"]
    (layers,) = [contract["layers"] for contract in linter["contracts"] if contract["type"] == "layers"]

    drawn = next(
        block for block in re.findall(r"```\n(.*?)```", ARCHITECTURE, re.DOTALL) if block.startswith("testing")
    )

    names = [re.split(r" {4,}", line)[0].split() for line in drawn.splitlines()]
    assert names == [re.findall(r"\w+", layer) for layer in layers]


@pytest.mark.long
@pytest.mark.parametrize(
    ("module", "named"),
    [("cluster", r"-m cluster ([a-z]+)"), ("replog_program", r"(?:bin/|`|exec node1 )replog ([a-z-]+)")],
)
def test_every_command_that_the_pages_name_exists(module: str, named: str) -> None:
    done = subprocess.run(
        [sys.executable, "-m", module, "--help"], cwd=ROOT, capture_output=True, text=True, timeout=50
    )
    known = set(re.findall(r"^ {2}([a-z-]+) ", done.stdout, re.MULTILINE))

    found = {name for page in PAGES for name in re.findall(named, page.read_text(encoding="utf-8"))}

    assert found
    assert found <= known, found - known
