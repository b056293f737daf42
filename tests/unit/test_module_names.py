"""Every module that the code names in a string exists.

Some decisions compare a frame's or a class's module with a string. For example, a node tells by
such names whether it or its host program blocks the event loop. After a module has moved, the
comparison would be false for ever, and nothing would raise an error.
"""

import ast
import re

from tests import ROOT

NO_MODULES = {
    *("replog.env", "replog.local.env", "replog.partial", "replog.toml"),  # files
    *("replog.holder", "replog.port", "replog.project", "replog.role", "replog.secrets"),  # labels of containers
    *("replog.admin.v1.Admin", "replog.client.v1.Client"),  # gRPC services
    "replog.audit",  # a logger
    "replog.node_id",  # an attribute of spans
    "replog.versions",  # a query of the objects
}


def module_names_in(source):
    """Return the strings that look like a module of replog or a prefix of some, except loggers."""
    nodes = list(ast.walk(ast.parse(source)))
    calls = [node for node in nodes if isinstance(node, ast.Call)]
    loggers = {name for call in calls if getattr(call.func, "id", "") == "named_logger" for name in call.args}
    strings = [node.value for node in nodes if isinstance(node, ast.Constant) and node not in loggers]
    return {each for each in strings if isinstance(each, str) and re.fullmatch(r"replog(\.\w+)+\.?", each)}


def exists(name):
    """A name that ends with a dot matches only submodules, so it needs a package."""
    path = ROOT.joinpath(*name.split("."))
    return (path / "__init__.py").is_file() or (not name.endswith(".") and path.with_suffix(".py").is_file())


def test_every_module_that_a_string_names_exists():
    paths = [*ROOT.glob("replog/**/*.py"), *ROOT.glob("replog_*.py")]
    names = {name for path in paths for name in module_names_in(path.read_bytes())}

    assert "replog.replica." in names
    assert {name for name in names if not exists(name)} == NO_MODULES


def test_the_check_notices_a_moved_module():
    source = 'name.startswith(("replog.query_deadline", "replog.types.", "replog.types", "replog.node."))'

    assert {name for name in module_names_in(source) if not exists(name)} == {"replog.query_deadline", "replog.types."}
