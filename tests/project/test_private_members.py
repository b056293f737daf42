import pytest

from cluster.tools.private_members import violations

OWNER = """
class Client:
    def __init__(self):
        self._socket = self._replog_shared = None

def _helper(): ...
"""


def found(tmp_path, package, source):
    for name, text in (("client/a.py", OWNER), (f"{package}/b.py", source)):
        (path := tmp_path / "library" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return [each.partition("b.py:")[2] for each in violations(tmp_path / "library")]


@pytest.mark.parametrize(
    ("source", "name"),
    [
        ("client._socket.close()", "_socket"),
        ("self.client._socket = None", "_socket"),
        ("from library.client.a import _helper", "_helper"),
    ],
)
def test_a_private_name_is_reported_only_in_another_package(tmp_path, source, name):
    assert found(tmp_path, "client", source) == []
    assert found(tmp_path, "node", source) == [f"1: {name} is private to client"]


@pytest.mark.parametrize("source", ["client._replog_shared", "self._socket", "super()._socket", "sys._getframe()"])
def test_shared_and_inherited_names_and_those_of_other_libraries_pass(tmp_path, source):
    assert found(tmp_path, "node", source) == []
