"""`replog serve MACHINE`: a user's class is found, and what is wrong with it is one line."""

import sys
from pathlib import Path

import pytest

from replog.errors import ConfigError
from replog.kv.store import KeyValueStore
from replog.server.state_machine import make_machine

SHOP = """
from replog import BytesSnapshot, StateMachine

class Orders(StateMachine):
    def apply(self, entry): return entry.payload
    def snapshot(self): return BytesSnapshot(b"")
    def restore(self, source): source.read()

class Unfinished(StateMachine):
    def apply(self, entry): return b""

class Other: pass

from dataclasses import dataclass
import replog
from replog.objects import Counter, Queue

@dataclass
class Mail:
    to: str

Mails = Queue[Mail]
visits = replog.named("visits", Counter(), renamed_from="hits")
LIMIT = 3

def objects(): return [Counter(), Mails()]
def by_name(): return {"mails": Mails(), "post": replog.removed()}
def forgetful(): Counter()
def broken(): raise OSError("no settings")
"""


@pytest.fixture(autouse=True)
def current_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With a module `shop_of_test` in it, and two that cannot be imported."""
    (tmp_path / "shop_of_test.py").write_text(SHOP)
    (tmp_path / "lacks_of_test.py").write_text("import not_there_of_test")
    (tmp_path / "raises_of_test.py").write_text("1 / 0")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [path for path in sys.path if path])
    monkeypatch.delitem(sys.modules, "shop_of_test", raising=False)


def test_kv_is_the_key_value_store() -> None:
    assert isinstance(make_machine("kv"), KeyValueStore)


def test_a_class_is_found_in_the_current_directory() -> None:
    assert type(make_machine("shop_of_test:Orders")).__name__ == "Orders"


@pytest.mark.parametrize(
    ("name", "hosted"),
    [
        ("shop_of_test:Mails", {"Queue": "[Mail]"}),
        ("shop_of_test:visits", {"visits": ""}),
        ("shop_of_test:objects", {"Counter": "", "Queue": "[Mail]"}),
        ("shop_of_test:by_name, shop_of_test:Counter", {"mails": "[Mail]", "Counter": ""}),
        (
            "a=replog.objects:Queue[shop_of_test.Mail],b = shop_of_test:Queue[Mail | None]",
            {"a": "[Mail]", "b": "[Mail]"},
        ),
        ("replog.objects:Dict[str, list[shop_of_test.Mail]],shop_of_test:visits", {"Dict": "[Mail]", "visits": ""}),
    ],
)
def test_objects_come_from_classes_with_types_instances_and_factories(name, hosted) -> None:
    machine = make_machine(name)

    states = {each.name: repr(machine.code.schema.objects[each.name].state) for each in machine.own_hosted}
    assert {name: "[Mail]" * ("['to', True" in state) for name, state in states.items()} == hosted


def test_renames_and_removals_survive_the_combination_of_parts() -> None:
    schema = make_machine("shop_of_test:by_name,count=shop_of_test:visits").code.schema

    assert (schema.removed, schema.objects["count"].former) == (["post"], ["hits"])


@pytest.mark.parametrize(
    ("name", "says"),
    [
        ("nosql", "allowed: module:Class of your state machine, or kv or sql"),
        ("shop_of_test.py:Orders!", "allowed: module:Class of your state machine, or kv or sql"),
        ("nowhere_of_test:Orders", "allowed: a module that is installed, or is in "),
        (
            "lacks_of_test:Orders",
            "allowed: a module whose dependencies are installed (No module named 'not_there_of_test')",
        ),
        ("raises_of_test:Orders", "allowed: a module that can be imported (ZeroDivisionError: division by zero)"),
        ("shop_of_test:Order", "allowed: a class of shop_of_test, which has no Order"),
        ("shop_of_test:Other", "allowed: a subclass of replog.StateMachine or replog.Replicated, which Other is not"),
        ("shop_of_test:forgetful", "allowed: a state machine, or replicated objects; forgetful gives NoneType"),
        ("shop_of_test:LIMIT", "allowed: a state machine, or replicated objects; LIMIT gives int"),
        ("shop_of_test:broken", "allowed: a function that can be called without arguments (OSError: no settings)"),
        ("shop_of_test:Queue[Nothing]", "allowed: a generic class with its types, as in Queue[str] (unknown type"),
        ("shop_of_test:Queue[print(1)]", "allowed: a generic class with its types, as in Queue[str] (unknown type"),
        ("shop_of_test:Counter[int]", "allowed: a generic class with its types"),
        ("shop_of_test:Mails,", "allowed: module:Class of your state machine, or kv or sql"),
        ("shop_of_test:Orders,shop_of_test:Mails", "allowed: Orders alone and without a name"),
        ("all=shop_of_test:objects", "allowed: a single object after all="),
        ("shop_of_test:Mails,shop_of_test:Mails", "allowed: a class that can be replicated (there are two objects"),
        ("shop_of_test:Unfinished", "allowed: a class that can be instantiated without arguments (TypeError: "),
    ],
)
def test_what_is_wrong_is_said_with_what_is_allowed(name: str, says: str) -> None:
    with pytest.raises(ConfigError) as caught:
        make_machine(name)

    assert f"state machine: found '{name}', {says}" in str(caught.value)


def test_a_failed_import_names_the_line_of_the_application(tmp_path, monkeypatch):
    (tmp_path / "token_of_test.py").write_text("import os\n\nTOKEN = os.environ['NO_SUCH_VARIABLE']\n")
    (tmp_path / "payments_of_test.py").write_text("import token_of_test\n")
    monkeypatch.syspath_prepend(tmp_path)

    with pytest.raises(ConfigError, match=r"KeyError: 'NO_SUCH_VARIABLE'\); see .*token_of_test\.py, line 3"):
        make_machine("payments_of_test:Orders")
