"""What `import replog` gives, and what it costs."""

from __future__ import annotations

import ast
import importlib
import inspect
import re
import subprocess
import sys

import pytest

import replog
from replog.text.source import parse_source
from tests import ROOT

PACKAGES = ["replog", *(f"replog.{name}" for name in replog.__all__ if inspect.ismodule(getattr(replog, name)))]


@pytest.mark.parametrize("name", PACKAGES)
def test_every_public_name_is_there_and_is_the_one_that_type_checkers_see(name) -> None:
    package = importlib.import_module(name)
    tree = parse_source(inspect.getsource(package))
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
    declared = {each.asname or each.name: (node.module, each.name) for node in imports for each in node.names}
    for statement in tree.body:
        match statement:
            case ast.Assign([ast.Name(alias)], ast.Name(current)):
                declared[alias] = declared[current]

    for exported in package.__all__:
        module, original = declared[exported]
        assert getattr(package, exported) is getattr(importlib.import_module(module), original)
    assert set(package.__all__) <= set(dir(package))


@pytest.mark.long
def test_a_bare_import_reaches_every_feature_without_a_warning() -> None:
    program = "import replog as r; r.objects.Queue, r.kv.KeyValueClient, r.kv.commands.Put, r.wal.open, r.testing.cluster, r.errors.Busy, r.raft.RaftCore, r.client.AdminClient, r.config.TEST_MIN"

    subprocess.run([sys.executable, "-W", "error", "-c", program], check=True, timeout=60)


@pytest.mark.slow
def test_a_bare_import_reaches_every_package_of_the_reference() -> None:
    page = (ROOT / "docs/reference/api.md").read_text(encoding="utf-8")
    packages = sorted(set(re.findall(r"`(replog[a-z_.]*)\.\w+`", page)))

    assert "replog.sqlite.dbapi" in packages
    subprocess.run([sys.executable, "-c", f"import replog; {', '.join(packages)}"], check=True, timeout=200)


def test_a_name_that_is_not_there_is_an_ordinary_attribute_error() -> None:
    assert not hasattr(replog, "nothing_of_this_name")


def test_who_uses_only_the_log_loads_no_network_and_no_event_loop() -> None:
    program = "import sys, replog.wal; print(*{'asyncio', 'grpc', 'ssl', 'msgspec', 'replog.config', 'replog.types'} & set(sys.modules))"

    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=30)

    assert loaded.stdout.split() == []


@pytest.mark.long
def test_a_node_and_a_command_that_asks_it_begin_without_what_only_operators_and_tables_need() -> None:
    program = "import sys, replog.cli.kv, replog.cli.serve; print(*{'grpc', 'rich', 'yaml'} & set(sys.modules))"

    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=30)

    assert loaded.stdout.split() == []


def test_a_star_import_replaces_no_standard_module():
    assert sys.stdlib_module_names.isdisjoint(replog.__all__)
    assert callable(replog.random)
