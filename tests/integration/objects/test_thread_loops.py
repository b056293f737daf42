"""`lead`, `work` and `watch` with threads, on a real node and through a client."""

import queue
import signal
import subprocess
import sys
import threading

import pytest

import replog
from replog import blocking
from replog.objects import Counter, Queue
from tests.integration.objects.single_node import alone_in

pytestmark = pytest.mark.slow
JOBS, VISITS = Queue[int](), Counter()


@pytest.fixture
def node(tmp_path):
    with blocking.Node(*alone_in(tmp_path), [Queue[int](), Counter()]) as node:
        yield node


@pytest.fixture
def client(node):
    with blocking.ReplogClient([node.bound_address], tls="") as client:
        yield client


def test_a_leader_keeps_its_lock_until_its_thread_has_returned(node, client):
    events, may_return = queue.SimpleQueue(), threading.Event()

    def lead(lease):
        events.put(lease.token)
        lease.lost.wait()
        events.put("told")
        may_return.wait()

    first = client.lead("cron", lead)
    token = events.get(timeout=30)
    second = node.lead("cron", lambda lease: events.put(lease.token))
    first.cancel()

    assert events.get(timeout=30) == "told"
    with pytest.raises(queue.Empty):
        events.get(timeout=0.3)
    may_return.set()
    assert events.get(timeout=30) > token
    assert second.result(30) is None


def test_a_job_that_returns_because_its_client_closes_is_not_acknowledged(node, client):
    started = threading.Event()

    def handle(_job, lease):
        started.set()
        lease.lost.wait()

    node.call(JOBS.put, 7)
    future = client.work(JOBS, handle)
    assert started.wait(30)

    client.close()

    assert future.result(30) is None
    assert node.wait_for(60, JOBS.has_job)


def test_jobs_run_side_by_side_in_lasting_threads_and_survive_any_exception(client, caplog):
    together, threads, done = threading.Barrier(3), set(), queue.SimpleQueue()

    def handle(job, _lease):
        threads.add(threading.current_thread())
        if job.item < 3:
            together.wait(30)
        if job.item == 5 and job.attempt == 1:
            sys.exit(1)
        done.put(job.item)

    client.call(JOBS.put_all, list(range(20)))
    client.work(JOBS, handle, concurrency=3)

    assert sorted(done.get(timeout=30) for _ in range(20)) == list(range(20))
    assert len(threads) == 3
    assert "SystemExit" in caplog.text
    client.close()
    for thread in threads:
        thread.join(30)
        assert not thread.is_alive()


def test_a_watch_may_call_its_node(node):
    seen = queue.SimpleQueue()

    def count_up(value):
        seen.put(value)
        if value < 3:
            node.options(idempotency_key=f"step {value}").call(VISITS.inc)

    node.watch(count_up, VISITS.get)

    assert [seen.get(timeout=30) for _ in range(4)] == [0, 1, 2, 3]


class Future:
    def __await__(self):
        raise AssertionError


async def handle_later(_job, _lease):
    raise AssertionError


def test_a_function_that_would_not_run_loses_no_job(client):
    client.call(JOBS.put, 1)
    with pytest.raises(TypeError, match=r"must take \(job, lease\)"):
        client.work(JOBS, lambda job: None)
    with pytest.raises(TypeError, match="plain `def`"):
        client.work(JOBS, handle_later)

    with pytest.raises(TypeError, match="plain `def`"):
        client.work(JOBS, lambda *_: Future()).result(30)

    assert client.read(JOBS.qsize) == 1


@pytest.mark.long
def test_a_function_that_never_returns_does_not_keep_its_process_alive(node):
    program = f"""
import threading, replog.blocking
client = replog.blocking.ReplogClient(["{node.bound_address}"], tls="")
client.lead("cron", lambda lease: started.set() or threading.Event().wait(), ttl=60)
""".replace("client = ", "started = threading.Event()\nclient = ")

    done = subprocess.run(
        [sys.executable, "-c", f"{program}started.wait()"], capture_output=True, text=True, timeout=120
    )

    assert done.returncode == 0
    assert "lead('cron') has not ended" in done.stderr
    assert len(node.lock("cron").lease_holders()) == 1  # the thread was still running, so it has not resigned


WORKERS = {
    "threads": """
def lead(lease):
    print("leads", flush=True)
    lease.lost.wait()

with replog.blocking.ReplogClient(sys.argv[1:], tls="") as client:
    client.lead("cron", lead, ttl=600).result()
""",
    "asyncio": """
async def lead(lease):
    print("leads", flush=True)
    await asyncio.sleep(600)

async def main():
    async with replog.ReplogClient(sys.argv[1:], tls="") as client:
        await client.lead("cron", lead, ttl=600)

asyncio.run(main())
""",
}


@pytest.mark.long
@pytest.mark.parametrize("kind", WORKERS)
def test_a_worker_resigns_on_sigterm(node, kind):
    program = f"import asyncio, sys, replog.blocking{WORKERS[kind]}"
    with subprocess.Popen([sys.executable, "-c", program, node.bound_address], stdout=subprocess.PIPE) as worker:
        assert worker.stdout.readline() == b"leads\n"
        worker.terminate()
        assert worker.wait(60) == -signal.SIGTERM

    assert node.lock("cron").contenders() == []


async def test_a_threaded_node_runs_the_loops_on_the_callers_event_loop(tmp_path):
    threads = []

    async def note(_):
        threads.append(threading.current_thread())

    async with replog.ThreadedNode(*alone_in(tmp_path), [Queue[int](), Counter()]) as node:
        assert [await node.options(idempotency_key="k").call(JOBS.put, 1) for _ in range(2)] == [1, 1]
        tasks = [node.watch(note, VISITS.get), node.work(JOBS, note)]
        await node.lead("cron", note)
        while len(threads) < 3:
            await node.read_barrier()

    assert threads == [threading.current_thread()] * 3
    assert [each.result() for each in tasks] == [None, None]
