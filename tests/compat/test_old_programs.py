"""The examples and README programs of the latest release run against the built wheel."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from replog.server.local_files import plan_nodes
from tests import ROOT
from tests.compat import old_servers
from tests.compat.releases import RELEASES, extract, python_blocks
from tests.docs import test_example_servers, test_example_shop

pytestmark = [pytest.mark.long, pytest.mark.timeout(600), pytest.mark.xdist_group("old_programs")]

PRINTS = {
    "check_your_machine.py": "CarelessTickets breaks a rule",
    "counter.py": "after a restart: 1003",
    "grpc_only.py": "b'hello'",
    "hello_log.py": "after a restart: one, two, three",
    "sqlalchemy_bank.py": "ann has 70",
    "sqlite_bank.py": "after a restart, ann has 70",
    "three_nodes.py": "read: 'second'",
    "wal_only.py": "of them still needed",
}
SERVERS = {
    "flags_fastapi.py": test_example_servers.test_a_page_shows_each_flag_at_once_whichever_server_it_was_set_on,
    "jobs_flask.py": old_servers.each_job_is_done_and_one_server_at_a_time_writes_the_report,
    "scheduler.py": old_servers.one_machine_runs_the_jobs_and_another_one_goes_on_if_it_dies,
    "shop_gunicorn.py": lambda directory: old_servers.workers_share_the_objects_and_no_order_is_lost_in_a_reload(
        directory, options="--preload --worker-class gevent"
    ),
}


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    directory = tmp_path_factory.mktemp("wheel")
    pip("wheel", "--wheel-dir", directory, ROOT)
    (built,) = directory.glob("replog-*.whl")
    pip("install", "--target", directory / "installed", built)
    return directory / "installed"


def pip(command, *arguments):
    subprocess.run([sys.executable, "-m", "pip", command, "--quiet", "--no-deps", *arguments], check=True)


@pytest.fixture(scope="module")
def tree(tmp_path_factory, installed):
    """The files of the release, with the wheel installed in place of its package."""
    tree = extract(RELEASES[-1], tmp_path_factory.mktemp("released"))
    shutil.rmtree(tree / "replog")
    shutil.copytree(installed, tree, dirs_exist_ok=True)  # with the compiled files
    assert run(tree, tree / "docs", "-c", "import replog; print(replog.__file__)").startswith(str(tree))
    return tree


def run(tree, directory, *arguments):
    environment = {**os.environ, "PYTHONPATH": str(tree)}
    done = subprocess.run([sys.executable, *arguments], cwd=directory, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def with_upgrade_steps(program):
    """Follow the changelog: choose plaintext explicitly, and replace an election by `lead`."""
    program = re.sub(
        r"( +)async for leading in node\.election(\(.*?)(, .*)\):\n((?:\1 .*\n)+)",
        r"\1async def lead(leading):\n\4\1await node.lead\2, lead\3)\n",
        program,
    )
    return program.replace("NodeConfig(", "NodeConfig(insecure=True, ")


def test_the_examples(tree, tmp_path_factory, monkeypatch):
    monkeypatch.setattr(test_example_servers, "ROOT", tree)
    monkeypatch.setattr(test_example_shop, "ROOT", tree)
    examples = sorted(tree.glob("examples/*.py"))
    assert examples
    for example in examples:
        example.write_text(with_upgrade_steps(example.read_text()))
        directory = tmp_path_factory.mktemp(example.stem)
        if example.name in SERVERS:
            SERVERS[example.name](directory)
        else:
            assert PRINTS[example.name] in run(tree, directory, example), example.name


def test_the_readme_program(tree, tmp_path):
    (program,) = python_blocks(tree / "README.md")
    (node,) = plan_nodes(str(tmp_path), 1, 0)
    program = program.replace("127.0.0.1:7000", node.address)  # the fixed port may be in use

    assert [run(tree, tmp_path, "-c", program) for _ in range(2)] == ["1\n", "2\n"]
