"""A new member of a class that applications extend cannot collide with one of theirs.

Name it `__x`, or `_replog_x` if other classes use it.
"""

import ast

import pytest

from replog.kv.disk.store import DiskKeyValueStore
from replog.objects.machine import ObjectMachine
from replog.objects.replicated import Replicated
from replog.sqlite import SQLiteStateMachine
from replog.storage.data_directory import DiskStorage
from replog.storage.interface import Storage
from tests import ROOT
from tests.compat.python_api import load
from tests.simulation.audit.support import Counters, as_sqlite
from tests.simulation.disks.support import virtual

DOCUMENTED = {"apply_in_steps", "node_services"}
"""New names for applications to override, specific enough not to be in use."""


def definitions(cls, tree):
    """The `class` statements of `cls` and of its bases in `tree`, where they may be other ones."""
    found = load(tree).modules_collection[f"{cls.__module__}.{cls.__name__}"]
    for base in (found, *found.mro()):
        module = ast.parse(base.filepath.read_text(encoding="utf-8"))
        yield from (each for each in module.body if getattr(each, "name", "") == base.name)


def members(cls, tree):
    for definition in definitions(cls, tree):
        for statement in definition.body:
            if is_method := hasattr(statement, "name"):
                yield statement.name
            for node in ast.walk(statement):
                match node:
                    case ast.Attribute(ast.Name("self" | "cls"), name, ast.Store()):
                        yield name
                    case ast.Name(name, ast.Store()) if not is_method:
                        yield name


@pytest.mark.long
@pytest.mark.xdist_group("python_api")  # parsing both trees takes seconds, so only one worker does it
@pytest.mark.parametrize(
    "cls", [SQLiteStateMachine, DiskKeyValueStore, ObjectMachine, Replicated, Storage, DiskStorage]
)
def test_new_members_have_reserved_names(cls, latest_release):
    added = {*members(cls, ROOT)} - {*members(cls, latest_release)} - DOCUMENTED

    assert {name for name in added if not name.startswith(("__", "_replog_"))} == set()


@virtual
async def test_a_database_with_a_digest_method_of_its_own_serves():
    def with_helper(rule):
        machine = as_sqlite(rule)
        machine.__class__ = type("Hashing", (type(machine),), {"_digest": lambda _self, text: text.encode()})
        return machine

    async with Counters(with_helper) as cluster:
        await cluster.add(3)
        assert await cluster.totals() == {3}
