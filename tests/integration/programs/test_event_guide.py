"""The shell, signal and thread samples of the event log's guide, against the cluster it starts."""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import textwrap
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from replog import blocking
from replog.security.discovery import in_directory
from replog.server.local import LocalCluster
from tests import ROOT
from tests.docs.test_doc_samples import samples, with_nodes
from tests.integration.programs.test_cluster_commands import environment

pytestmark = [pytest.mark.long, pytest.mark.slow, pytest.mark.xdist_group("event guide")]


def sample(language, containing):
    (found,) = [each for each in samples("docs/events.md", language) if containing in each]
    return found


@contextmanager
def running(command, directory):
    """Run a command in a process group of its own, which is killed at the end."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    variables = environment() | {"PATH": path, "PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "1", "no_proxy": "*"}
    with subprocess.Popen(
        command, cwd=directory, env=variables, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


class Guide:
    """Runs samples in the directory of `replog up`. Only the port differs from the page."""

    def __init__(self, directory, address, log):
        self.directory, self.address, self.log = directory, address, log

    def run(self, program, source):
        source = with_nodes(source, self.address).replace("127.0.0.1:7000", self.address)
        return running([program, "-c", source], self.directory)

    def invoices_after(self, version):
        return sorted(each.data for each in self.log.read("invoices", start=version + 1))

    def add_orders(self, *data):
        """Create the samples' consumer anew with only these records to do."""
        self.log.delete_consumer("invoicing")
        with self.log.consumer("invoicing", prefix="order-", shared=True, start=self.log.info().last_position + 1):
            self.log.append_batch([(f"order-{each.decode()}", each) for each in data])


@pytest.fixture(scope="module")
def guide(tmp_path_factory):
    directory = tmp_path_factory.mktemp("guide")
    command = shlex.split(sample("sh", "replog up").splitlines()[0].replace("7000", "0"), comments=True)
    with running(command, directory) as up:
        assert any("ctrl-C stops them all" in line for line in up.stdout)
        address = LocalCluster.open(str(directory / "data")).nodes["n1"].address
        with blocking.ReplogClient([address], tls=in_directory(str(directory / "data/certificates/client"))) as client:
            yield Guide(directory, address, blocking.EventLog(client))
        up.send_signal(signal.SIGINT)
        up.communicate(timeout=30)


@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
def test_curl_appends_reads_and_subscribes(guide):
    with guide.run("sh", sample("sh", "curl")) as shell:
        output = ""
        for line in shell.stdout:
            output += line
            if line.startswith("data:"):
                break

    (record,) = guide.log.read("order-18")
    appended, end = json.JSONDecoder().raw_decode(output)
    read, _ = json.JSONDecoder().raw_decode(output[end:].lstrip())
    assert (record.data, record.id, appended["positions"]) == (b"placed", "row-1", [record.position])
    assert [each["data"] for each in read["records"]] == ["placed"]
    assert f"id: {record.cursor}\n" in output


def test_sigterm_gives_the_records_back_at_once(guide):
    worker = textwrap.indent(sample("python", "TaskGroup"), " " * 8)
    program = f"""
import asyncio, replog
from replog.events import EventLog

async def make_invoice(data):
    print(data.decode())
    await asyncio.sleep(600)

async def run_worker():
    async with replog.ReplogClient(["127.0.0.1:7000"]) as client:
        log = EventLog(client)
{worker}
{sample("py", "SIGTERM")}"""
    guide.add_orders(b"a", b"b")

    with guide.run(sys.executable, program) as process:
        assert {process.stdout.readline(), process.stdout.readline()} == {"a\n", "b\n"}
        process.terminate()
        assert process.wait(30) == 0

    assert [(each.is_held, each.in_backoff) for each in guide.log.consumers()] == [(False, 0)]
    with guide.log.consumer("invoicing", prefix="order-", shared=True, idle_timeout=1) as consumer:
        assert [consumer.commit(each) or each.data for each in consumer] == [b"a", b"b"]


def test_the_thread_pool_works_in_parallel_and_retries_a_failure(guide):
    program = f"""
import threading

all_threads, failures = threading.Barrier(8), [OSError("the printer is down")]

def invoice_for(data):
    if data.isdigit():
        all_threads.wait()
    elif failures:
        raise failures.pop()
    return b"invoice " + data

{sample("py", "ThreadPoolExecutor")}"""
    orders, version = [*(b"%d" % each for each in range(8)), b"fails"], guide.log.version("invoices")
    guide.add_orders(*orders)

    with guide.run(sys.executable, program) as process:
        deadline = time.monotonic() + 30
        while guide.log.consumers()[0].lag:
            assert process.poll() is None
            assert time.monotonic() < deadline
            time.sleep(0.1)

    assert guide.invoices_after(version) == [b"invoice " + each for each in orders]
