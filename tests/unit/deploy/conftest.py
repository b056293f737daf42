"""An operator's clone, whose hosts are fakes."""

import copy
import os
import shutil
from pathlib import Path

import pytest

from tests.unit.cli.conftest import replog  # noqa: F401
from tests.unit.deploy import fake_hosts


class Operator:
    def __init__(self, run, root):
        self.run, self.root, self.world = run, root, fake_hosts.World(root / "hosts")

    def attempt(self, line):
        self.world.steps, self.world.is_dead = 0, False
        return self.run("compose", *line.split())

    def __call__(self, line):
        """Run a command that must succeed, and return all that it has printed."""
        done = self.attempt(line)
        assert done.code == 0, done.out + done.err
        return done.out + done.err

    def refusal(self, line):
        done = self.attempt(line)
        assert done.code == 1, done.out + done.err
        return done.err

    def deploy(self, code, options=""):
        Path("code").write_text(code)
        return self(f"upgrade {options}")

    def save(self):
        """Return a function that brings back the present state of the hosts and of the clone."""
        world = copy.deepcopy(self.world)
        shutil.copytree(self.root, saved := self.root.with_name("saved"), symlinks=True)

        def bring_back():
            self.world = copy.deepcopy(world)
            shutil.rmtree(self.root)
            shutil.copytree(saved, self.root, symlinks=True)
            os.chdir(self.root / "shop")

        return bring_back


@pytest.fixture
def new_operator(replog, tmp_path, monkeypatch):  # noqa: F811
    """The hosts are empty, and the code is `first`."""
    made = Operator(replog, tmp_path / "all")
    (made.root / "shop").mkdir(parents=True)
    monkeypatch.chdir(made.root / "shop")
    monkeypatch.setenv("XDG_DATA_HOME", str(made.root / "share"))
    monkeypatch.setenv("GIT_CEILING_DIRECTORIES", str(made.root))
    fake_hosts.connect(monkeypatch, lambda: made.world)
    assert replog("init", "sql", "--hosts", "alpha,beta,gamma").code == 0
    Path("code").write_text("first")
    return made


@pytest.fixture
def operator(new_operator):
    """Three hosts serve the code `first`."""
    new_operator("up")
    return new_operator
