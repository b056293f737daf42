"""`replog up MACHINE` changes the application in any file that a node can read."""

from pathlib import Path

import pytest

from replog.errors import ConfigError
from replog.server.config_file import load
from replog.server.local import LocalCluster
from replog.server.local_files import change_app


@pytest.mark.parametrize(("name", "encoding"), [("app", "utf-8-sig"), ("App", "utf-8"), ('"app"', "utf-8")])
def test_an_edited_file_gets_the_new_application(tmp_path, name, encoding):
    local = LocalCluster.create(str(tmp_path), 1, process={"app": "shop:Old"}).node("n1")
    path = Path(local.config_path)
    path.write_text(path.read_text().replace("app =", f"# für den Laden\n{name} ="), encoding, newline="\r\n")

    change_app(local, "shop:New")

    assert load(local.config_path, {}).process.app == "shop:New"
    assert b"r den Laden" in path.read_bytes()


@pytest.mark.parametrize(("old", "new"), [("shop:Old", "sql"), ("sql", "shop:New"), ("kv", "sql")])
def test_another_kind_of_application_is_refused_in_a_sentence(tmp_path, old, new):
    local = LocalCluster.create(str(tmp_path), 1, process={"app": old}).node("n1")
    with pytest.raises(ConfigError, match=f"^cannot run {new}: .* holds the data of {old}. Run `replog up {old}`"):
        change_app(local, new)
