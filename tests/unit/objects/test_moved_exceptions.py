"""A caller catches its own class of an exception that a release has moved to another module."""

import sys
from types import ModuleType

import pytest

from replog.errors import CommandFailed
from replog.objects.exceptions import exception_of, with_details


def received(at_node, at_caller, *, is_imported=True):
    name = f"SoldOut{at_node}{at_caller}".replace(".", "")
    raised, known = (type(name, (Exception,), {"__module__": each}) for each in (at_node, at_caller))
    failure = CommandFailed(name, with_details(raised("tea", 3), {"__name__": "shop"}))
    raised.__qualname__ = "in another process"
    return exception_of(failure, {"__name__": "shop"} | ({name: known} if is_imported else {}), is_exact=True), known


@pytest.mark.parametrize(
    ("at_node", "at_caller", "is_imported"),
    [("refusals", "shop", True), ("shop", "refusals", False), ("shop.new", "shop.old", False)],
)
def test_a_moved_class_is_found(at_node, at_caller, is_imported, monkeypatch):
    monkeypatch.setitem(sys.modules, at_caller, ModuleType(at_caller))
    error, known = received(at_node, at_caller, is_imported=is_imported)

    assert (type(error), error.args) == (known, ("tea", 3))


@pytest.mark.parametrize(("at_node", "at_caller"), [("wave", "shop"), ("tenacity", "shop"), ("refusals", "tenacity")])
def test_the_namesake_in_a_library_is_another_class(at_node, at_caller):
    assert type(received(at_node, at_caller)[0]) is CommandFailed
