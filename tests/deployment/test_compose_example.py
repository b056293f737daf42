"""The directory `app`, which the Compose guide copies from the example into a checkout."""

import os
import shutil
import subprocess
import sys

import pytest

from tests import ROOT


@pytest.mark.long
@pytest.mark.parametrize(("directory", "arguments"), [("app", []), (".", ["app"])])
def test_its_tests_run_without_the_plugins_that_replogs_own_tests_need(tmp_path, directory, arguments):
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    app = shutil.copytree(ROOT / "examples/compose", tmp_path / "app")
    (app / "stock.py").write_text("COUNT = 1\n")
    (app / "tests").mkdir()
    (app / "tests/test_stock.py").write_text("import stock\n\ndef test_count():\n    assert stock.COUNT == 1\n")
    command = [sys.executable, "-P", "-m", "pytest", *arguments]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    done = subprocess.run(
        command, cwd=tmp_path / directory, env=environment, capture_output=True, text=True, timeout=120
    )

    assert "1 passed" in done.stdout, done.stderr
