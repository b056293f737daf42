"""The examples that run on three machines, as three processes. One of them is killed."""

from __future__ import annotations

import http.client
import json
import os
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests import ROOT
from tests.integration.cluster_of_nodes import free_ports

pytestmark = [pytest.mark.long, pytest.mark.fault]


class Servers:
    """Three processes of one example; `output` has what each of them has printed."""

    def __init__(self, example: str, directory: Path, *, web: bool) -> None:
        ports = free_ports(6)
        self.names = ["n1", "n2", "n3"]
        self.web = dict(zip(self.names, ports[3:], strict=True))
        members = [f"{name}=127.0.0.1:{port}" for name, port in zip(self.names, ports[:3], strict=True)]
        self._logs = {name: directory / f"{name}.log" for name in self.names}
        self.processes = {}
        for name in self.names:
            with self._logs[name].open("w") as log:
                arguments = [name, *([str(self.web[name])] if web else []), *members]
                self.processes[name] = subprocess.Popen(
                    [sys.executable, str(ROOT / "examples" / example), *arguments],
                    cwd=directory,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    env={**os.environ, "PYTHONPATH": str(ROOT)},
                )

    def output(self, name: str) -> str:
        return self._logs[name].read_text()

    def lines(self, words: str) -> list[str]:
        """Lines of all servers that have `words`."""
        return [line for name in self.names for line in self.output(name).splitlines() if words in line]

    def ask(self, name: str, verb: str, path: str) -> tuple[int, str]:
        with closing(http.client.HTTPConnection("127.0.0.1", self.web[name], timeout=20)) as connection:
            connection.request(verb, path)
            answer = connection.getresponse()
            return answer.status, answer.read().decode()

    def until_all_answer(self) -> None:
        until(lambda: all(self.ask(name, "GET", "/")[0] for name in self.names))

    def kill(self, name: str) -> None:
        self.processes[name].kill()
        self.processes[name].wait()


@contextmanager
def servers(example: str, directory: Path, *, web: bool = True) -> Iterator[Servers]:
    running = Servers(example, directory, web=web)
    try:
        yield running
    finally:
        for process in running.processes.values():
            process.terminate()
        for process in running.processes.values():
            try:
                process.wait(20)
            except subprocess.TimeoutExpired:
                process.kill()
                raise
        assert not running.lines("Traceback"), running.lines("")


def until(condition: Callable[[], Any], seconds: float = 40.0) -> Any:
    """What `condition` gives, once that is true and no connection is refused."""
    ends = time.monotonic() + seconds
    while True:
        try:
            found = condition()
        except OSError:
            found = None
        if found:
            return found
        assert time.monotonic() < ends
        time.sleep(0.05)


def shown(events: http.client.HTTPResponse) -> Any:
    """The data of the next event."""
    while not (line := events.readline().decode()).startswith("data:"):
        assert line, "the page ended"
    return json.loads(line[5:])


def test_a_page_shows_each_flag_at_once_whichever_server_it_was_set_on(tmp_path: Path) -> None:
    pytest.importorskip("fastapi", reason="FastAPI belongs to the extra `dev`")
    with servers("flags_fastapi.py", tmp_path) as running:
        running.until_all_answer()
        assert "EventSource('live')" in running.ask("n1", "GET", "/")[1]
        with closing(http.client.HTTPConnection("127.0.0.1", running.web["n1"], timeout=20)) as page:
            page.request("GET", "/live")
            with page.getresponse() as events:
                assert shown(events) == {}
                assert running.ask("n3", "PUT", "/flags/dark?on=true")[0] == 200
                assert shown(events) == {"dark": True}
                running.kill("n3")
                assert running.ask("n2", "PUT", "/flags/dark?on=false")[0] == 200
                assert shown(events) == {"dark": False}


def test_each_job_is_done_and_one_server_at_a_time_writes_the_report(tmp_path: Path) -> None:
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


def test_one_machine_runs_the_jobs_and_another_one_goes_on_if_it_dies(tmp_path: Path) -> None:
    with servers("scheduler.py", tmp_path, web=False) as running:
        until(lambda: len(running.lines("runs collect")) >= 3)
        first = running.lines("runs collect")[0].split()[0]
        assert {line.split()[0] for line in running.lines(" runs ")} == {first}

        running.kill(first)
        until(lambda: [line for line in running.lines("runs collect") if not line.startswith(first)][2:])

        runs = Counter(line.split(" runs ")[1] for line in running.lines(" runs "))
        assert set(runs.values()) == {1}
        assert len({line.split()[0] for line in running.lines(" runs ")}) == 2
