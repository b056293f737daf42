"""The node and the replica treat all services alike. `lint-imports` checks their imports."""

from tests import ROOT

ABOUT_KINDS = ("node/machine_kind/", "node/embedded_objects.py")
"""These recognise a wrong state machine, and offer `Node.call`. No other code may branch on it."""


def test_neither_names_a_kind_of_state_machine():
    sources = [path for package in ("node", "replica") for path in (ROOT / "replog" / package).rglob("*.py")]
    sources = [path for path in sources if not path.relative_to(ROOT / "replog").as_posix().startswith(ABOUT_KINDS)]

    assert sources
    assert [path.name for path in sources if "MachineKind" in path.read_text(encoding="utf-8")] == []
