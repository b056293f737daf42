"""The generated reference is complete, and pages are adapted correctly. Zensical is not needed."""

import pkgutil
import re
import tomllib
from dataclasses import dataclass

import pytest
import typer
from docsite import pages, reference, sources
from prometheus_client import CollectorRegistry, Gauge

from tests import ROOT
from tests.compat import surface


def page(name):
    return (ROOT / "docs" / "reference" / f"{name}.md").read_text(encoding="utf-8")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["api", "cli", "configuration", "errors", "metrics"])
def test_the_stored_reference_is_current(name):
    texts = [page(name), reference.expand(page(name))]
    if name == "cli":  # the layout of help texts depends on the versions of Python and Typer
        texts = [set(re.findall(r"(?m)^#.*|`--[\w-]+", text)) for text in texts]

    assert texts[0] == texts[1], "run `python -m docs.docsite`"


def released(kind):
    """The public names of one kind, collected independently of the reference."""
    names = [line.removeprefix(f"{kind} ") for line in surface.listed() if line.startswith(f"{kind} ")]
    assert names
    return names


def test_every_setting_is_described_with_its_variable():
    text = page("configuration")

    names = [setting.partition(".")[2] for setting in released("setting")]

    assert [name for name in names if f"`{name}`" not in text or f"`REPLOG_{name.upper()}`" not in text] == []
    assert "Section `[cluster]` · variable `REPLOG_ENTRY_BYTES_MAX` · default `8388608` (8 MiB)" in text


def test_every_metric_is_described_with_its_type_and_labels():
    rows = {
        name.removesuffix("_total" if kind == "counter" else ""): (kind, labels)
        for name, kind, labels in re.findall(r"(?m)^\| `(\w+)` \| (\w+) \|(.*?)\|", page("metrics"))
    }

    for name, kind in (metric.split() for metric in released("metric")):
        if not name.endswith("_created"):
            assert rows[name][0] == kind
    for name, label in (each.split() for each in released("label")):
        assert f"`{label}`" in rows[name][1]
    assert rows["replog_application_failures"] == ("counter", " `hook` ")  # it has no sample at first


@pytest.mark.slow
def test_every_error_is_described():
    text = page("errors")

    names = [pkgutil.resolve_name(name).__name__ for name in released("python") if name.startswith("replog.errors.")]

    assert [name for name in [*names, "RevisionCompacted", "ReplogFault"] if f"### `{name}`\n" not in text] == []
    assert re.search(r"(?m)^\| \[`CallerError`\]\(#callererror\) \|.*`InvalidCommand`", text)  # not exported


def test_every_command_and_option_is_described():
    sections = dict(re.findall(r"(?ms)^##+ `(.+?)`\n(.*?)(?=^##|\Z)", page("cli")))
    cluster_options = " ".join(reference.CLUSTER_OPTIONS)

    for flag in released("flag"):
        command, _, name = flag.rpartition(" ")
        if not command.startswith("python -m cluster"):
            assert name in sections[command].replace("cluster options", cluster_options), flag


def test_an_option_of_many_commands_is_described_once_and_each_keeps_its_default():
    app = typer.Typer(add_completion=False, help="A program.")
    for number in range(reference.SHARED_OPTION_USES):

        @app.command(f"wait-{number}", help="Wait.")
        def wait(timeout: int = typer.Option(number, help="How long to wait.")):
            pass

    @app.command(help="Lock.")
    def lock(timeout: int = typer.Option(1, help="How long to hold the lock.")):
        pass

    text = "\n".join(reference.command_and_subcommands(typer.main.get_command(app), "app"))
    sections = dict(re.findall(r"(?ms)^##+ (.+?)\n(.*?)(?=^##|\Z)", text))

    assert text.count("How long to wait.") == 1
    assert "How long to wait." in sections["Shared options"]
    assert r"[Shared options](#shared-options): `--timeout` \[default: 2]." in sections["`app wait-2`"]
    assert r"How long to hold the lock. \[default: 1]" in sections["`app lock`"]
    assert "Shared options" not in sections["`app lock`"]


def test_a_long_description_and_the_usual_default_are_stated_once():
    app = typer.Typer(add_completion=False, help="A program.")
    long_help = "The file to read." * 10
    for number in range(reference.SHARED_OPTION_USES):

        @app.command(f"read-{number}", help="Read.")
        def read(file: str = typer.Argument(help=long_help), wait: int = typer.Option(min(number, 1), help="Wait.")):
            pass

    text = "\n".join(reference.command_and_subcommands(typer.main.get_command(app), "app"))
    sections = dict(re.findall(r"(?ms)^##+ (.+?)\n(.*?)(?=^##|\Z)", text))

    assert text.count(long_help) == 1
    assert "As for [`app read-0`](#app-read-0)." in sections["`app read-1`"]
    assert text.count(r"\[default: 1]") == sections["Shared options"].count(r"\[default: 1]") == 1
    assert r"`--wait` \[default: 0]" in sections["`app read-0`"]


def test_every_export_is_on_an_api_page():
    texts = {package: reference.api_page(package) for package in reference.PACKAGES}

    for path in released("python"):
        package, _, name = path.rpartition(".")
        if package != "replog.errors" and package not in texts:  # a module that is documented as a whole
            assert f"::: {package}\n" in texts[package.rpartition(".")[0]], path
        elif package != "replog.errors" and path not in (*texts, "replog.errors"):
            assert f"::: {path}\n" in f"{texts[package]}\n" or f"[`{name}`]" in texts[package], path


def test_the_navigation_has_every_page():
    navigation = tomllib.loads((ROOT / "zensical.toml").read_text(encoding="utf-8"))["project"]["nav"]

    listed = re.findall(r"'([^']+\.md)'", str(navigation))

    assert sorted(listed) == sorted([*sources.written_pages(), *sources.api_pages()])


@dataclass
class Settings:
    described: int = 1
    """A description."""
    bare: int = 2


def test_a_missing_description_is_an_error():
    Gauge("bare", "", registry=(registry := CollectorRegistry()))
    app = typer.Typer(add_completion=False)

    @app.command(help="A description.")
    def command(bare: int = typer.Option(2)):
        pass

    with pytest.raises(reference.Undocumented, match=r"node\.bare"):
        list(reference.settings_of("node", Settings))
    with pytest.raises(reference.Undocumented, match="metric bare"):
        reference.metrics_of(registry)
    with pytest.raises(reference.Undocumented, match="--bare"):
        list(reference.command_and_subcommands(typer.main.get_command(app), "app"))


@pytest.mark.parametrize(
    ("written", "rendered"),
    [
        ("[the limits](../replog/config.py)", "the limits (`replog/config.py`)"),
        ("[`config.py: NodeConfig`](../replog/config.py)", "`replog/config.py: NodeConfig`"),
        ("[a counter](../examples/counter.py)", "[a counter](examples.md#counterpy)"),
        ("[checks](../CONTRIBUTING.md#checks)", "[checks](contributing.md#checks)"),
        ("[gone](../replog/gone.py)", None),
        ("[locks](embedding.md#locks), [up](#top), [etcd](https://etcd.io)", None),
        ("`Queue[Mail](../replog)`", None),
        ("```python\nQueue[Mail](../replog)\n```", None),
    ],
)
def test_links_to_files_outside_the_site(written, rendered):
    assert pages.relink(written, ROOT, "docs/page.md", "page.md") == (rendered or written)


def test_lists_get_the_indentation_of_python_markdown():
    written = "Steps:\n1. One\n   more\n\n   ```sh\n   - a\n     b\n   ```\n2. Two\n   - nested\n\nEnd"

    assert pages.reindent_lists(written) == (
        "Steps:\n\n1. One\n    more\n\n    ```sh\n    - a\n      b\n    ```\n\n2. Two\n    - nested\n\nEnd"
    )
