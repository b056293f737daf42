"""`examples/shop_gunicorn.py`, run as its docstring says: `replog up`, gunicorn, and a reload."""

import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from threading import Event

import pytest

from tests import ROOT
from tests.docs.test_example_servers import until
from tests.integration.cluster_of_nodes import free_ports

pytestmark = [pytest.mark.long, pytest.mark.slow]
REPLOG = ("replog_program",)
STOCK = 1_000_000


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


@pytest.mark.parametrize("options", ["", "--preload --worker-class gevent"])
def test_workers_share_the_objects_and_no_order_is_lost_in_a_reload(tmp_path, options):
    shutil.copy(ROOT / "examples" / "shop_gunicorn.py", tmp_path)
    node_port, web_port = free_ports(2)
    up = (*REPLOG, "up", "shop_gunicorn:objects", "--nodes", "1", "--port", str(node_port))
    gunicorn = ("gunicorn", "shop_gunicorn:app", "--workers", "3", "--bind", f"127.0.0.1:{web_port}", *options.split())
    placed, is_over = [], Event()

    def ask(verb, path):
        with closing(http.client.HTTPConnection("127.0.0.1", web_port, timeout=60)) as connection:
            connection.request(verb, path)
            response = connection.getresponse()
            return response.status, json.loads(response.read())

    def keep_ordering():
        while not is_over.wait(0.02):
            status, body = ask("POST", "/orders/tea")
            assert status == 201
            placed.append(body)

    def workers():
        for each in customers:
            if each.done():
                each.result()
        return {each["worker"] for each in placed}

    with running(tmp_path, "up.log", *up):
        until(lambda: "stops them all" in (tmp_path / "up.log").read_text(), 90)
        with running(tmp_path, "web.log", *gunicorn, REPLOG_ENDPOINTS=f"127.0.0.1:{node_port}") as server:
            assert until(lambda: ask("POST", "/orders/tea"))[0] == 409
            assert ask("POST", f"/stock/tea/{STOCK}") == (200, {"tea": STOCK})
            with ThreadPoolExecutor(4) as pool:
                customers = [pool.submit(keep_ordering) for _ in range(4)]
                try:
                    until(lambda: len(workers()) == 3, 90)
                    before = workers()
                    server.send_signal(signal.SIGHUP)
                    until(lambda: len(workers() - before) >= 2, 90)
                finally:
                    is_over.set()
            workers()
            _, overview = ask("GET", "/")

    assert (overview["stock"], overview["orders"]) == ({"tea": STOCK - len(placed)}, len(placed))
    assert len({each["order"] for each in placed}) == len(placed)
    assert "Traceback" not in (tmp_path / "web.log").read_text()
