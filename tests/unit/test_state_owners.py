"""No callback defaults to a placeholder. In `replica` and `node`, one module assigns each field."""

import ast
from pathlib import Path

import pytest

import replog
from replog.replica.inputs import Inputs

ROOT = Path(replog.__file__).parent
MESSAGE_FIELDS = {
    *Inputs.__annotations__,  # the driver's message to the next turn
    "is_durable",  # its answer to an `Append`
    *("args", "__cause__", "__context__", "__traceback__"),  # of exceptions
}
RECORDS = {
    "node/handlers/admin.py": {"request"},  # protobuf messages
    "node/handlers/clock_reports.py": {"report"},
    "node/welcome.py": {"view"},
    "replica/sessions/format.py": {"held"},  # rows of the session table
    "replica/sessions/table.py": {"held", "noted"},
}


def is_self(node):
    return isinstance(node, ast.Name) and node.id == "self"


def foreign_assignments(source, records=()):
    """The assigned attributes that no class of this module declares, or that a part has."""
    tree = ast.parse(source)
    stores = [each for each in ast.walk(tree) if isinstance(each, ast.Attribute) and isinstance(each.ctx, ast.Store)]
    classes = [each for each in ast.walk(tree) if isinstance(each, ast.ClassDef)]
    declared = {each.target.id for cls in classes for each in cls.body if isinstance(each, ast.AnnAssign)}
    declared |= {each.attr for each in stores if is_self(each.value)}
    return [
        ast.unparse(each)
        for each in stores
        if not (is_self(each.value) or each.attr in MESSAGE_FIELDS or ast.unparse(each).split(".")[0] in records)
        if each.attr not in declared or isinstance(each.value, ast.Attribute)
    ]


def is_placeholder(value):
    """A lambda that returns a literal or a constant."""
    if not isinstance(value, ast.Lambda):
        return False
    return isinstance(value.body, ast.Constant) or (result := ast.unparse(value.body)).isupper() or result == "math.inf"


def placeholders(source):
    """The fields and parameters that begin with a placeholder."""
    found = []
    for each in ast.walk(ast.parse(source)):
        if isinstance(each, ast.AnnAssign) and is_placeholder(each.value):
            found.append(ast.unparse(each.target))
        elif isinstance(each, ast.arguments):
            found += map(ast.unparse, filter(is_placeholder, [*each.defaults, *each.kw_defaults]))
    return found


def sources(package):
    return {path.relative_to(ROOT).as_posix(): path.read_text("utf-8") for path in (ROOT / package).rglob("*.py")}


@pytest.mark.parametrize("package", ["replica", "node"])
def test_no_module_assigns_the_fields_of_another(package):
    found = {name: foreign_assignments(source, RECORDS.get(name, ())) for name, source in sources(package).items()}

    assert {name: each for name, each in found.items() if each} == {}


def test_no_part_has_a_callback_that_hides_missing_wiring():
    found = {name: placeholders(source) for name, source in sources(".").items() if "lambda" in source}

    assert {name: each for name, each in found.items() if each} == {}


def test_the_checks_find_both_faults():
    source = """
class Part:
    def __init__(self, application, *, quota=lambda: math.inf):
        self.is_corrupt: Callable[[], bool] = lambda: False
        self.is_due = application.is_switch_due = False
        self._log.is_due = True
"""

    assert foreign_assignments(source) == ["application.is_switch_due", "self._log.is_due"]
    assert placeholders(source) == ["lambda: math.inf", "self.is_corrupt"]
