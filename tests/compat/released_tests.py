"""Prepares the latest release's own tests of the public API, to be run against the new wheel.

    python -m tests.compat.released_tests DIRECTORY

The command writes the release without its package into the directory, and prints the ids of the
selected tests. `.ci/run released-tests` then runs them there.

The selection depends only on the release's source. A test in one of `FOLDERS` is selected unless
it, or a helper or fixture that it uses, refers to an internal name of replog, uses a private
attribute or patches something. The constants for cluster versions are internal, so tests that
compare with them are left out.
"""

import ast
import functools
import shutil
import sys
from pathlib import Path

from tests import ROOT
from tests.compat import python_api
from tests.compat.releases import RELEASES, extract

FOLDERS = ("integration", *(f"unit/{name}" for name in ("backup", "client", "kv", "objects", "raft", "sqlite", "wal")))

FAKES = ("tests/integration/served_node.py",)
"""Fakes of internal interfaces. They must match the new wheel, so the present ones are used."""
MOVED: dict[str, str] = {
    "Application.quiet(machine).restore": "Application.quiet(machine).loader.restore",
    'Watchdog("n1", lambda: 0)': 'Watchdog("n1", lambda: 0, None)',
    "replog.bridge.embedded": "replog.node.embedded_objects",
    "replog.client_link": "replog.service.client_link",
    "replog.leases": "replog.service.leases",
    "replog.machine_kind": "replog.node.machine_kind",
    "replog.node.deadlines": "replog.service.deadlines",
    "replog.node.services": "replog.node.handlers",
    "replog.service_check": "replog.service.check",
    "replog.statemachine import Digest": "replog.statemachine.digests import Digest",
    "replog.statemachine import finish": "replog.statemachine.digests import finish",
}
"""Text to replace in the release's files, when an internal name that they use has changed."""
EXCLUDED: dict[str, str] = {
    "tests/unit/kv/test_client_mistakes.py::test_taking_a_failed_swap": "the advice is logged, for -W error",
    "tests/unit/objects/test_direct_calls.py::test_a_direct_command_on": "the advice is logged, for -W error",
}
"""Id prefixes of tests that expect a result that has since been corrected, each with the reason."""


class Selector:
    """Decides which tests in `tree` use only the names for which `is_public` returns true."""

    def __init__(self, tree, is_public):
        self.tree = tree
        self.is_public = is_public

    def public_tests(self, folder):
        for path in sorted((self.tree / "tests" / folder).rglob("test_*.py")):
            for name in definitions(path):
                if name.startswith("test_") and not self.is_internal(path, name, set()):
                    yield f"{path.relative_to(self.tree).as_posix()}::{name}"

    def is_internal(self, path, name, seen):
        """Return whether `name`, as the file `path` sees it, depends on replog's internals."""
        if (path, name) in seen or self.is_harness(path):
            return False
        seen.add((path, name))
        definition = definitions(path).get(name)
        if definition is None:  # the name is a local variable, a builtin or a fixture
            return name == "monkeypatch" or self.is_internal(path.with_name("conftest.py"), name, seen)
        if isinstance(definition, str):
            return self.is_internal_import(definition, seen)
        return any(self.is_internal_node(path, node, seen) for node in ast.walk(definition))

    def is_internal_node(self, path, node, seen):
        match node:
            case ast.Name(name) | ast.arg(name):
                return self.is_internal(path, name, seen)
            case ast.Attribute(ast.Name("self")):
                return False
            case ast.Attribute(_, name):
                return name.startswith("_") and not name.endswith("__")
        return any(self.is_internal_import(dotted, seen) for dotted in imports(node).values())

    def is_internal_import(self, dotted, seen):
        match dotted.split("."):
            case ["replog", _, *_]:
                return not self.is_public(dotted)
            case ["tests", *packages, name]:
                parent = self.tree.joinpath("tests", *packages)
                if (module := parent / f"{name}.py").exists():
                    return any(self.is_internal(module, each, seen) for each in definitions(module))
                return self.is_internal(parent.with_suffix(".py"), name, seen)
        return dotted.startswith("unittest.mock")

    def is_harness(self, path):
        """The integration tests' shared helpers may use internals to start and stop clusters."""
        return path.is_relative_to(self.tree / "tests/integration") and not path.name.startswith("test_")


@functools.cache
def definitions(path):
    """Map each top-level name of a file to its statement or, if it is imported, its dotted path."""
    found = {}
    for statement in ast.parse(path.read_bytes()).body if path.exists() else ():
        match statement:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                found[name] = statement
            case ast.Assign([target, *_]) | ast.AnnAssign(target):
                found |= {node.id: statement for node in ast.walk(target) if isinstance(node, ast.Name)}
            case _:
                found |= imports(statement)
    return found


def imports(node):
    match node:
        case ast.Import(names):
            return {each.asname or each.name: each.name for each in names}
        case ast.ImportFrom(module, names):
            return {each.asname or each.name: f"{module}.{each.name}" for each in names}
    return {}


def prepare(tree):
    """Write the latest release's tests into `tree`, and return the ids of the selected ones."""
    extract(RELEASES[-1], tree, ("replog", "cluster", "docs", "examples", "tests", "pyproject.toml", "README.md"))
    selector = Selector(tree, python_api.public_object_filter(tree))
    selected = [test for folder in FOLDERS for test in selector.public_tests(folder)]
    assert selected, "the release has no tests of the public API"

    shutil.rmtree(tree / "replog")
    for fake in FAKES:
        shutil.copy(ROOT / fake, tree / fake)
    for old, new in MOVED.items():
        for path in tree.rglob("*.py"):
            path.write_text(path.read_text(encoding="utf-8").replace(old, new), encoding="utf-8")
    return [test for test in selected if not test.startswith(tuple(EXCLUDED))]


if __name__ == "__main__":
    print(*prepare(Path(sys.argv[1]).resolve()), sep="\n")
