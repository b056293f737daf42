"""`up` and the client commands, as a user types them."""

import io
import json
import os
import re
import signal
import ssl
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

import pytest

from replog.cli import kv
from replog.cli.main import run
from replog.cli.options import Request
from replog.kv.commands import Alarm
from replog.server.local import LocalCluster
from tests import ROOT

pytestmark = [pytest.mark.long, pytest.mark.slow, pytest.mark.xdist_group("up")]

REPLOG = (sys.executable, "-m", "replog_program")


def environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}


class Up:
    """`replog up` in one directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.process = subprocess.Popen(
            [*REPLOG, "up", "--dir", str(directory)],
            cwd=ROOT,
            env=environment(),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def wait_ready(self) -> str:
        """What it said until then."""
        assert self.process.stdout is not None
        said = ""
        for line in self.process.stdout:
            said += line
            if "ctrl-C stops them all" in line:
                return said
        raise AssertionError("`up` ended before its nodes were ready")

    def __call__(self, *arguments: str, code: int = 0) -> str:
        """What a command in this directory prints. It runs in this process, which is quicker."""
        out, err = (io.TextIOWrapper(io.BytesIO(), encoding="utf-8") for _ in range(2))
        with redirect_stdout(out), redirect_stderr(err):
            found = run([*arguments, "--dir", str(self.directory)])
        said = [printed(stream) for stream in (out, err)]
        assert found == code, said
        return said[0] or said[1]

    def typed(self, *arguments: str, code: int = 0) -> str:
        """The same with a process of its own, as users have it."""
        done = subprocess.run(
            [*REPLOG, *arguments, "--dir", str(self.directory)],
            cwd=ROOT,
            env=environment(),
            capture_output=True,
            text=True,
            timeout=50,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout.strip() or done.stderr.strip()

    def stop(self, number: signal.Signals = signal.SIGINT) -> tuple[int, str]:
        """(exit code, what it said last)."""
        self.process.send_signal(number)
        said, _ = self.process.communicate(timeout=30)
        return self.process.returncode, said

    def node_pids(self) -> list[int]:
        nodes = LocalCluster.open(str(self.directory)).nodes.values()
        return [json.loads(Path(node.ready_path).read_text())["pid"] for node in nodes]


def printed(stream: io.TextIOWrapper) -> str:
    stream.seek(0)
    return stream.read().strip()


def is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError:
        return False


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    started = Up(tmp_path_factory.mktemp("up") / "data")
    try:
        started.wait_ready()
        yield started
        assert started.stop()[0] == 0
    finally:
        started.process.kill()
        started.process.communicate()


def test_put_get_delete_as_a_user_types_them(up: Up) -> None:
    revision = int(up.typed("kv", "put", "greeting", "hello").removeprefix("revision "))
    assert up.typed("kv", "get", "greeting") == "hello"
    assert json.loads(up("kv", "get", "greeting", "--json")) == {
        "key": "greeting",
        "value": "hello",
        "revision": revision,
    }
    assert up("kv", "get", "greeting", "--consistency", "stale") == "hello"

    assert up("kv", "delete", "greeting") == f"revision {revision + 1}"

    assert up.typed("kv", "get", "greeting", code=1) == "replog: greeting: no such key"
    assert up("kv", "delete", "greeting", code=1) == "replog: greeting: no such key"


def test_cas_swaps_only_what_is_expected(up: Up) -> None:
    first = int(up("kv", "cas", "lock", "me", "--absent").removeprefix("revision "))
    assert up("kv", "cas", "lock", "you", "--absent", code=1) == f"replog: lock: not swapped, it has revision {first}"
    second = json.loads(up("kv", "cas", "lock", "you", "--revision", str(first), "--json"))

    assert second["swapped"]
    assert up("kv", "cas", "lock", "me", "--expect", "you").startswith("revision ")
    assert up("kv", "get", "lock") == "me"


def test_transactions_watches_leases_and_locks_as_a_user_types_them(up: Up) -> None:
    assert up("kv", "txn", "--if-absent", "t/a", "--put", "t/a=1", "--put", "t/b=2") == ""
    assert up("kv", "txn", "--if", "t/a=2", "--delete", "t/a", "--else-get", "t/b", code=1).endswith("2")
    revision = int(up("kv", "put", "t/a", "3").removeprefix("revision "))
    assert up("kv", "watch", "t/", "--since", str(revision - 1), "--count", "3").splitlines() == [
        f"put\tt/a\t{revision - 1}\t1",
        f"put\tt/b\t{revision - 1}\t2",
        f"put\tt/a\t{revision}\t3",
    ]

    lease = str(json.loads(up("kv", "lease", "grant", "60", "--json"))["lease"])
    up("kv", "put", "t/held", "", "--lease", lease)
    program = ["sh", "-c", "exit $((REPLOG_LOCK_TOKEN > 0 ? 7 : 1))"]
    lock = [*REPLOG, "kv", "lock", "--dir", str(up.directory), "t/lock"]
    for command in ([*lock, *program], [*lock, "--", *program]):
        assert subprocess.run(command, cwd=ROOT, env=environment(), timeout=50).returncode == 7
    assert json.loads(up("kv", "lease", "revoke", hex(int(lease)), "--json")) == {"lease": int(lease)}
    assert "no such key" in up("kv", "get", "t/held", code=1)
    assert "has expired" in up("kv", "lease", "renew", lease, code=1)


def test_a_limit_of_revisions_comes_with_the_default_limit_of_bytes(up: Up) -> None:
    assert json.loads(up("kv", "keep", "1000000", "--json")) == {"revisions": 1_000_000, "bytes": 256 * 2**20}


def test_scan_prints_a_prefix_in_order(up: Up) -> None:
    for key in ("s/2", "s/1", "t"):
        up("kv", "put", key, f"value of {key}")

    lines = [line.split("\t") for line in up("kv", "scan", "s/").splitlines()]

    assert [(line[0], line[2]) for line in lines] == [("s/1", "value of s/1"), ("s/2", "value of s/2")]
    assert json.loads(up("kv", "scan", "s/", "--json", "--limit", "1"))["key"] == "s/1"


def test_a_value_that_is_no_text_comes_through(up: Up) -> None:
    raw = os.fsdecode(b"\xff\xfe")
    up("kv", "put", "raw", raw)

    assert json.loads(up("kv", "get", "raw", "--json"))["value_base64"] == "//4="


def test_status_shows_every_node_for_people_and_for_programs(up: Up) -> None:
    found = json.loads(up("status", "--json"))

    assert [node["node"] for node in found["nodes"]] == ["n1", "n2", "n3"]
    assert found["leader"] in found["voters"]
    table = up("status")
    assert all(word in table for word in ("n1", "n2", "n3", "leader", "follower", "commit"))


def test_the_operators_commands_find_the_cluster_by_its_directory(up: Up) -> None:
    assert "voter" in up("member", "list")
    assert up("transfer-leader", "n2").endswith("; the leader is n2")
    assert up("snapshot", "take").count("127.0.0.1:") == 3


def test_the_store_is_compacted_at_its_current_revision_by_default(up: Up) -> None:
    put = json.loads(up("kv", "put", "compacted", "1", "--json"))

    for _ in range(2):
        assert json.loads(up("kv", "compact", "--json")) == {"revision": put["revision"]}
    assert "RevisionCompacted" in up("kv", "compact", str(put["revision"]), code=2)


def test_alarms_are_listed_and_disarmed(up: Up) -> None:
    assert up("alarm", "list") == up("alarm", "disarm") == "no alarm is active"
    kv.ask(Request(directory=str(up.directory)), lambda client: client._replog_execute_as_admin(Alarm(7, 2, True), 10))

    assert up("alarm", "list").startswith("CORRUPT: ")
    assert json.loads(up("alarm", "list", "--json"))["alarms"][0]["member_id"] == 7
    assert "! the alarm CORRUPT is active" in up("status")
    assert up("alarm", "disarm") == "disarmed CORRUPT"
    assert up("alarm", "list") == "no alarm is active"


def test_every_node_serves_liveness_and_readiness_and_metrics_to_who_has_a_certificate(up: Up) -> None:
    cluster = LocalCluster.open(str(up.directory))
    files = cluster.certificate_files
    assert files is not None
    context = ssl.create_default_context(cafile=files.authority)
    context.load_cert_chain(files.certificate, files.key)
    for node in cluster.nodes.values():
        for path in ("livez", "readyz"):
            with urllib.request.urlopen(f"http://{node.address}/{path}", timeout=30) as answer:
                assert answer.status == 200
        with urllib.request.urlopen(f"https://{node.address}/metrics", timeout=30, context=context) as answer:
            measured = answer.read()
        assert re.search(rb"^replog_certificate_seconds_left 7\.1", measured, re.MULTILINE)  # 825 days
        assert re.search(rb"^process_resident_memory_bytes [1-9]", measured, re.MULTILINE)


def test_ctrl_c_stops_all_nodes_cleanly_and_the_next_up_has_what_was_written(tmp_path: Path) -> None:
    first = Up(tmp_path / "data")
    first.wait_ready()
    first("kv", "put", "kept", "yes")
    pids = first.node_pids()

    code, said = first.stop()

    assert code == 0
    assert "all nodes stopped" in said
    assert not any(map(is_alive, pids))
    again = Up(tmp_path / "data")
    again.wait_ready()
    assert again("kv", "get", "kept") == "yes"
    assert again.stop(signal.SIGTERM)[0] == 0


def test_up_starts_the_healthy_nodes_and_says_which_one_is_not_and_what_to_do(tmp_path: Path) -> None:
    first = Up(tmp_path / "data")
    first.wait_ready()
    first("kv", "put", "kept", "yes")
    assert first.stop()[0] == 0
    damaged = LocalCluster.open(str(first.directory)).node("n2")
    (Path(damaged.data_dir) / "hard_state").write_bytes(b"rubbish" * 100)
    for path in Path(damaged.data_dir).glob("wal/*.wal"):
        path.write_bytes(b"WAL\0\x07\0" + b"rubbish" * 100)  # as if from a newer release: never repaired

    again = Up(tmp_path / "data")
    said = again.wait_ready()

    assert "! n2 was not started: n2 exited with code 2: replog: " in said
    assert f"`replog reset {damaged.data_dir} --yes`" in said
    assert f"replog serve --config {damaged.config_path}" in said
    assert again("kv", "get", "kept") == "yes"
    assert again.stop()[0] == 0


def test_no_node_outlives_a_launcher_that_is_killed(tmp_path: Path) -> None:
    started = Up(tmp_path / "data")
    started.wait_ready()
    pids = started.node_pids()

    started.stop(signal.SIGKILL)

    while any(map(is_alive, pids)):
        time.sleep(0.05)


def test_another_number_of_nodes_than_the_directory_has_is_refused(up: Up) -> None:
    said = up("up", "--nodes", "5", code=2)

    assert said.startswith("replog: --nodes: found 5, allowed: 3, as in ")


def bench(*arguments: str) -> str:
    """What `python -m cluster bench` prints."""
    done = subprocess.run(
        [sys.executable, "-m", "cluster", "bench", *arguments],
        cwd=ROOT,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=280,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("via", "extra"),
    [
        ("embedded", ("--app", "kv")),
        ("embedded", ("--op", "read")),
        ("client", ("--app", "counter", "--batch", "10")),
        ("client", ("--op", "read")),
    ],
)
def test_bench_prints_lines_with_the_keys_of_the_comparison(via: str, extra: tuple[str, ...]) -> None:
    said = bench("--via", via, "--in-flight", "8", "--in-flight", "16", "--seconds", "0.3", "--json", *extra)

    rows = [json.loads(line) for line in said.splitlines()]
    assert [row["in_flight"] for row in rows] == [8, 16]
    for row in rows:
        assert {"system", "durable", "in_flight", "payload_bytes", "ops_per_second", "p50_ms", "p99_ms"} <= set(row)
        assert row["durable"] is True
        assert row["ops_per_second"] > 0
        assert 0 < row["p50_ms"] <= row["p99_ms"]


@pytest.mark.long  # its parts: tests/unit/cluster/test_bench_scale.py
def test_bench_measures_how_cost_grows_and_prints_tables() -> None:
    said = bench("--scale", "startup", "--scale", "memory", "--entries", "2000")

    assert re.search(r"\n\| 2,000 \| \d+ \| \d+\.\d\d \| \d+\.\d\d \|", said)
    assert re.search(r"\n\| at rest \| \d\d+ \| \d\d+ \|", said)


@pytest.mark.long  # its parts: tests/unit/cluster/test_bench_scale.py
def test_bench_kills_leaders_and_measures_the_gap() -> None:
    said = bench("--scale", "failover", "--times", "1")

    for row in ("replog | native client", "replog | embedded in a follower", "replog | etcd client", "etcd client"):
        assert re.search(re.escape(f"| {row} | 1 | ") + r"[\d,]+ ms", said)
