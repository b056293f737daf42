"""`examples/shop`, run as its docstring says, with `replog up` and gunicorn."""

import http.client
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from tests import ROOT
from tests.docs.test_example_servers import until
from tests.integration.cluster_of_nodes import free_ports

pytestmark = [pytest.mark.long, pytest.mark.slow]
REPLOG = ("replog_program",)


@contextmanager
def running(directory, log, *arguments, **variables):
    environment = {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}
    environment |= {"PYTHONPATH": str(ROOT), "HOME": str(directory), **variables}
    with (directory / log).open("a") as output:
        process = subprocess.Popen(
            [sys.executable, "-m", *arguments], cwd=directory, env=environment, stdout=output, stderr=output
        )
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(40)
        finally:
            process.kill()


class Shop:
    def __init__(self, directory):
        self.directory = shutil.copytree(ROOT / "examples/shop", directory / "shop")
        self.node_port, self.web_port = free_ports(2)

    def nodes(self):
        up = ("up", "shop:objects", "--nodes", "1", "--port", str(self.node_port))
        return running(self.directory, "up.log", *REPLOG, *up)

    def web(self):
        options = ("--worker-class", "asgi", "--workers", "3", "--bind", f"127.0.0.1:{self.web_port}")
        endpoints = f"127.0.0.1:{self.node_port}"
        return running(self.directory, "web.log", "gunicorn", "web:app", *options, REPLOG_ENDPOINTS=endpoints)

    def replog(self, *arguments):
        environment = {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}
        done = subprocess.run(
            [sys.executable, "-m", *REPLOG, *arguments],
            cwd=self.directory,
            env=environment | {"PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
            timeout=120,
        )
        return done.returncode, done.stdout + done.stderr

    def ask(self, verb, path, key=None):
        with closing(http.client.HTTPConnection("127.0.0.1", self.web_port, timeout=60)) as connection:
            connection.request(verb, path, headers={"Idempotency-Key": key} if key else {})
            response = connection.getresponse()
            return response.status, json.loads(response.read() or "null")

    def logged(self, pattern):
        return re.findall(pattern, (self.directory / "web.log").read_text())

    def set_price(self, cents):
        until(lambda: self.ask("PUT", f"/prices/tea?cents={cents}")[0] == 204, 90)
        until(lambda: all(self.ask("GET", "/prices")[1] == {"tea": cents} for _ in range(30)))


def test_the_loops_of_three_workers_go_through_a_reload_an_eviction_an_outage_and_a_shutdown(tmp_path):
    shop = Shop(tmp_path)
    with shop.nodes():  # this issues the certificate
        until(lambda: "stops them all" in (shop.directory / "up.log").read_text(), 90)
    with shop.web() as server:
        assert until(lambda: shop.ask("GET", "/healthz"), 90)[0] == 503
        with shop.nodes():
            shop.set_price(350)
            with ThreadPoolExecutor(4) as pool:
                orders = [*pool.map(lambda number: shop.ask("POST", "/orders/tea", f"k{number // 3}"), range(30))]
            assert sorted(body["order"] for _, body in orders) == sorted([*range(1, 11)] * 3)
            until(lambda: len(shop.logged("mail: Thank you")) == 10)

            listed = until(lambda: (text := shop.replog("locks", "list")[1]).count("waiter") == 2 and text)
            (leader,) = shop.logged(r"(\d+)] the scheduler starts")
            assert re.search(rf"holder .*:{leader} \(token", listed)
            assert "queue mails: 0 ready, 0 running, 10 delayed, 0 failed" in listed
            assert shop.replog("locks", "evict", "nothing")[0] == 1
            assert shop.replog("locks", "evict", "scheduler")[0] == 0
            until(lambda: len(shop.logged("scheduler starts")) == 2)

            server.send_signal(signal.SIGHUP)
            until(lambda: len(shop.logged("Booting worker")) == 6 and len(shop.logged("scheduler starts")) > 2, 90)
            shop.set_price(360)

        until(lambda: shop.logged("the cluster is unavailable") and shop.logged(r"scheduler (\w+)")[-1] == "stops")
        assert shop.ask("GET", "/prices") == (200, {"tea": 360})
        with shop.nodes():
            shop.set_price(370)
            assert shop.ask("POST", "/orders/tea", "k0")[1]["order"] <= 10
            until(lambda: shop.logged(r"scheduler (\w+)")[-1] == "starts")

            server.terminate()
            assert server.wait(20) == 0
            assert "no lock or election is held" in shop.replog("locks", "list")[1]

    events = shop.logged(r"the scheduler (\w+)")
    assert events == ["starts", "stops"] * (len(events) // 2)
    assert len(shop.logged("mail: Thank you")) == 10
    assert not shop.logged("Traceback")
