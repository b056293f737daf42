"""An example that runs on three machines, as three processes. One of them is killed."""

from __future__ import annotations

import http.client
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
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
