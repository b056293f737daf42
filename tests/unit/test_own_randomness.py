"""The library's jitter leaves the generator of the module `random` to the application."""

import ast
import os
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from replog.client import ReplogClient
from replog.errors import Unavailable
from replog.server.local_files import free_ports
from replog.system import random as own_random
from replog.testing.shell import run
from tests import ROOT


async def test_a_client_that_retries_draws_none_of_the_applications_numbers():
    before = random.getstate()

    with pytest.raises(Unavailable):
        async with ReplogClient([f"127.0.0.1:{free_ports(1)[0]}"], tls="") as client:
            await client.propose(b"x", timeout=0.2)

    assert random.getstate() == before


def shared_generator_uses(source):
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom) and node.module in ("random", "tenacity"):
            yield from (each.name for each in node.names)
        elif isinstance(node, ast.Attribute) and ast.unparse(node.value) == "random" and "\nimport random\n" in source:
            yield node.attr


@pytest.mark.slow
def test_no_module_uses_the_shared_generator():
    paths = (path for path in (ROOT / "replog").rglob("*.py") if path.relative_to(ROOT).parts[1] != "testing")
    sources = {path: text for path in paths if "random" in (text := path.read_text(encoding="utf-8"))}
    drawing = {
        *filter(str.islower, random.__all__),
        "wait_random",
        "wait_random_exponential",
        "wait_exponential_jitter",
    }

    assert [path for path, text in sources.items() if drawing.intersection(shared_generator_uses(text))] == []


def test_a_simulation_repeats_its_jitter_whatever_other_threads_draw():
    async def main(other_draws):
        with ThreadPoolExecutor(1) as thread:
            thread.submit(lambda: [own_random.random() for _ in range(other_draws)]).result()
        return own_random.random()

    assert run(main(0), seed=1) == run(main(3), seed=1) != run(main(0), seed=2)


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_forked_workers_do_not_retry_in_step():
    program = "import os; from replog.system import random; child = os.fork(); child and os.wait()"
    command = [sys.executable, "-c", f"{program}; print(random.random())"]

    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)

    assert len({*done.stdout.split()}) == 2
