"""Scenarios for the latest release's example servers that `main` has replaced."""

import http.client
import json
import re
import shutil
import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Event

import pytest

from tests.docs import test_example_servers
from tests.docs.test_example_servers import servers, until
from tests.docs.test_example_shop import REPLOG, running
from tests.integration.cluster_of_nodes import free_ports

STOCK = 1_000_000


def each_job_is_done_and_one_server_at_a_time_writes_the_report(tmp_path: Path) -> None:
    pytest.importorskip("flask", reason="Flask belongs to the extra `dev`")
    with servers("jobs_flask.py", tmp_path) as running, ThreadPoolExecutor() as threads:
        running.until_all_answer()
        for number in range(9):
            assert running.ask(running.names[number % 3], "POST", f"/mails/reader{number}")[0] == 200
        until(lambda: len(running.lines("sends a mail")) >= 9)

        reports = list(threads.map(lambda name: running.ask(name, "POST", "/report")[0], running.names))

        # Flask writes to the same file, so that a line of its own may follow without a newline.
        sent = re.findall(r"mail to (reader\d, attempt \d)", "\n".join(running.lines("sends a mail")))
        assert Counter(sent) == Counter(f"reader{number}, attempt 1" for number in range(9))
        assert sorted(reports) == [200, 409, 409]
        running.kill("n1")
        assert running.ask("n2", "POST", "/mails/last")[0] == 200
        until(lambda: running.lines("a mail to last"))
        # This takes two seconds, so the job is no longer in flight when the servers stop.
        assert running.ask("n2", "POST", "/report")[0] == 200


def one_machine_runs_the_jobs_and_another_one_goes_on_if_it_dies(tmp_path: Path) -> None:
    with servers("scheduler.py", tmp_path, web=False) as running:
        until(lambda: len(running.lines("runs collect")) >= 3)
        first = running.lines("runs collect")[0].split()[0]
        assert {line.split()[0] for line in running.lines(" runs ")} == {first}

        running.kill(first)
        until(lambda: [line for line in running.lines("runs collect") if not line.startswith(first)][2:])

        runs = Counter(line.split(" runs ")[1] for line in running.lines(" runs "))
        assert set(runs.values()) == {1}
        assert len({line.split()[0] for line in running.lines(" runs ")}) == 2


def workers_share_the_objects_and_no_order_is_lost_in_a_reload(tmp_path, options):
    shutil.copy(test_example_servers.ROOT / "examples" / "shop_gunicorn.py", tmp_path)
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
