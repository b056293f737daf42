"""The samples of the tutorial and of the guides to replicated objects run as written.

They run against the clusters that the pages start, on free ports. The container tests cover the
commands that need Docker, and `test_doc_samples.py` runs the other Python samples.
"""

import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from replog.server.local import LocalCluster
from tests.docs.test_doc_samples import run_program, sample, samples
from tests.integration.programs.test_manual_commands import configure, serving

pytestmark = pytest.mark.long

TUTORIAL = "docs/getting-started.md"
OBJECTS = "docs/embedding.md"
CHANGING_CODE = "docs/deploying-code.md"
PYSYNCOBJ = "docs/pysyncobj.md"

SHOP = """
from dataclasses import dataclass
import replog

@dataclass
class Order:
    item: str
    {field}

class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.orders: list[Order] = []
        {attribute}

    @replog.command
    def order(self, item: str) -> int:
        self.orders.append(Order(item))
        return len(self.orders)

objects = Shop
"""


@pytest.fixture(autouse=True)
def own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}")


def block(page, containing):
    (found,) = [each for each in samples(page, "sh") if containing in each]
    return found


def shell(script, status=0):
    done = subprocess.run(["bash", "-euc", script], capture_output=True, text=True, timeout=120)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout


@contextmanager
def running(command):
    """Run a `replog up` command, but on free ports."""
    program, *words = shlex.split(command.replace("--port 7001", "--port 0"))
    assert (program, words[0]) == ("replog", "up")
    with serving(words, {}):
        yield


def with_local_ports(source):
    ports = [address.rpartition(":")[2] for address in LocalCluster.open("data").addresses]
    return re.sub(r":700([123])\b", lambda port: f":{ports[int(port[1]) - 1]}", source)


def test_the_tutorial_writes_and_reads_a_key():
    with running(block(TUTORIAL, "replog up --port")):
        printed = shell(block(TUTORIAL, "replog kv put"))

    assert "\non\n" in printed
    assert "flags/dark-mode\t2\ton\n" in printed
    assert re.search(r"cluster local: n\d leads", printed)


def test_the_tutorial_hosts_a_class_and_then_adds_a_service():
    Path("visits.py").write_text(module := sample(TUTORIAL, "class Visits"))
    with running(block(TUTORIAL, "replog up visits:Visits")):
        Path("visits.py").write_text(with_local_ports(module))
        assert shell(block(TUTORIAL, "# 1, and 2") * 2) == "1\n2\n"

    with running(block(TUTORIAL, "replog up sql")):
        assert "42" in shell("replog sql 'SELECT 6 * 7'")
        assert shell("replog objects call Visits.add") == "3\n"


def test_the_shop_takes_orders_from_python_the_shell_and_curl():
    Path("shop.py").write_text(sample(OBJECTS, "class Shop"))
    with running(block(OBJECTS, "replog up")):
        assert run_program(with_local_ports(sample(OBJECTS, "from shop import")), Path.cwd()) == "1\n"

        listing, _, state = shell(block(OBJECTS, "replog objects list")).partition("\n2\n")
        assert "Shop.order(item: str) -> int" in listing
        assert json.loads(state) == {"orders": {"1": "tea", "2": "milk"}}

        request = with_local_ports(block(OBJECTS, "curl"))
        assert [shell(request).strip() for _ in range(2)] == ['{"result":3}'] * 2


def test_an_undeclared_removal_fails_the_check():
    Path("shop.py").write_text(SHOP.format(field="", attribute="self.visits = 0"))
    with running("replog up shop:objects --nodes 1"):
        shell("""replog objects call Shop.order '{"item": "tea"}'""")
        Path("shop.py").write_text(SHOP.format(field="", attribute=""))

        printed = shell(block(CHANGING_CODE, "replog check"), status=1)

    (shown,) = [each for each in samples(CHANGING_CODE, "text") if each.startswith("error:")]
    for line in shown.splitlines():
        assert line.removesuffix("...") in printed


def test_a_rollback_discards_what_the_release_added():
    serve, variables = ["serve", "shop:objects", "--insecure"], configure()
    endpoint = f"--endpoints {variables['REPLOG_BIND_ADDRESS']}"
    Path("shop.py").write_text(SHOP.format(field="coupon: str = ''", attribute="self.promos = 0"))
    with serving(serve, variables):
        shell(f"""replog objects call Shop.order '{{"item": "tea"}}' {endpoint}""")
    Path("shop.py").write_text(SHOP.format(field="", attribute=""))

    paths = shell(block(CHANGING_CODE, "REPLOG_DISCARD") + "printenv REPLOG_DISCARD").strip()

    with serving(serve, variables | {"REPLOG_DISCARD": paths}):
        assert json.loads(shell(f"replog objects dump Shop {endpoint}")) == {"orders": [{"item": "tea"}]}


class LaggingReplDict:
    """Behaves like PySyncObj's `ReplDict` on a follower, which catches up in a synchronous call."""

    def __init__(self, committed):
        self._committed, self._applied = committed, {}

    def update(self, other, *, sync=False):
        self._committed |= other
        if sync:
            self._applied = dict(self._committed)

    def rawData(self):  # noqa: N802 - PySyncObj's name
        return self._applied


def test_the_data_of_pysyncobj_arrives_in_the_ported_class():
    old = {"stock": SimpleNamespace(counts={"tea": 3}), "prices": LaggingReplDict({"tea": 450})}
    exec(sample(PYSYNCOBJ, "pickle.dump("), old)
    Path("stock.py").write_text(sample(PYSYNCOBJ, "class Stock"))

    with running(block(PYSYNCOBJ, "replog up")):
        load = with_local_ports(sample(PYSYNCOBJ, "pickle.load("))
        assert [run_program(load, Path.cwd()) for _ in range(2)] == ["3 450\n"] * 2
        assert shell("""replog objects call Stock.add '{"item": "tea", "count": 2}'""") == "5\n"
