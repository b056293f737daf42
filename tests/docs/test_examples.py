"""Each example runs as a program, ends well and prints what it promises."""

import runpy
import subprocess
import sys

import pytest

from tests import ROOT
from tests.support.sweeps import sweep

EXAMPLES = ROOT / "examples"

SAYS = {
    "billing/demo.py": [
        "the outage has left dead letters",
        "299 orders have exactly one invoice",
        "no file of any node mentions customer3",
    ],
    "check_your_machine.py": [
        "Tickets: all rules hold",
        "1 simulated cluster",
        "CarelessTickets breaks a rule: determinism: command ",
    ],
    "counter.py": ["add 3 -> 3", "would be negative", "1000 times add 1 -> 1003", "after a restart: 1003"],
    "grpc_only.py": ["the leader is n1", "b'hello'"],
    "hello_log.py": ["three -> line 3", "after a restart: one, two, three"],
    "sqlite_bank.py": ["after a restart, ann has 70"],
    "sqlalchemy_bank.py": ["ann has 70", "bob has 30"],
    "three_nodes.py": ["over 'first'", "read: 'second'"],
}
SERVERS = {"flags_fastapi.py"}
"""Run by `tests/docs/test_example_servers.py`."""


@pytest.mark.slow
@pytest.mark.parametrize("name", sweep(SAYS, always=set(SAYS) - {"billing/demo.py", "check_your_machine.py"}))
def test_an_example_runs_and_says_what_it_should(name: str) -> None:
    done = subprocess.run([sys.executable, str(EXAMPLES / name)], capture_output=True, text=True, timeout=250)

    assert done.returncode == 0, done.stderr
    for words in SAYS[name]:
        assert words in done.stdout
    assert "Traceback" not in done.stderr
    assert "member address" not in done.stderr


def test_the_billing_demo_takes_no_error_of_its_subscription_for_a_record(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("REPLOG_ENDPOINTS", "")  # the demo sets it
    (tmp_path / "curl.out").write_text('id: 1\ndata: {"cursor":"1"}\n\nid: 2\n\nevent: error\ndata: {"error":{}}\n\n')

    assert runpy.run_path(EXAMPLES / "billing/demo.py")["received"]() == [{"cursor": "1"}]


def test_every_example_is_short_and_has_a_test() -> None:
    here = {path.name: len(path.read_text(encoding="utf-8").splitlines()) for path in EXAMPLES.glob("*.py")}

    assert all(lines < 80 for lines in here.values()), here
    others = set(here) - set(SAYS)
    tested_elsewhere = {"wal_only.py", *SERVERS}
    assert others <= tested_elsewhere, f"examples without a test: {others - tested_elsewhere}"
