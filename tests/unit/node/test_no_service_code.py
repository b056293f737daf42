"""The node and the replica treat all services alike. `lint-imports` checks their imports."""

from tests import ROOT


def test_neither_names_a_kind_of_state_machine():
    sources = [path for package in ("node", "replica") for path in (ROOT / "replog" / package).rglob("*.py")]

    assert sources
    assert [path.name for path in sources if "MachineKind" in path.read_text(encoding="utf-8")] == []
