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
    ("name", "says"),
    [
        ("sql", "allowed: module:Class of your state machine, or kv"),
        ("shop_of_test.py:Orders!", "allowed: module:Class of your state machine, or kv"),
        ("nowhere_of_test:Orders", "allowed: a module that is installed, or is in "),
        (
            "lacks_of_test:Orders",
            "allowed: a module whose dependencies are installed (No module named 'not_there_of_test')",
        ),
        ("raises_of_test:Orders", "allowed: a module that can be imported (ZeroDivisionError: division by zero)"),
        ("shop_of_test:Order", "allowed: a class of shop_of_test, which has no Order"),
        ("shop_of_test:Other", "allowed: a subclass of replog.StateMachine or replog.Replicated, which Other is not"),
        ("shop_of_test:Unfinished", "allowed: a class that can be instantiated without arguments (TypeError: "),
    ],
)
def test_what_is_wrong_is_said_with_what_is_allowed(name: str, says: str) -> None:
    with pytest.raises(ConfigError) as caught:
        make_machine(name)

    assert f"state machine: found '{name}', {says}" in str(caught.value)
