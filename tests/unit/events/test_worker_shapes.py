"""Each option of a shared consumer means the same in a plain loop, in a task pool and in threads.

Threads need a real clock. Every test therefore waits for a condition, and a short `ttl` is used
only where an early expiry cannot change the result.
"""

import asyncio
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress

import pytest

import replog
from replog import blocking
from replog.errors import LeaseLost, VersionConflict
from replog.events import EventLog
from tests.unit.events.support import embedded_node

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("shape", ["loop", "tasks", "threads"])]


class Scene:
    """Runs workers of one shape. `job` is synchronous, and returns the arguments for `commit`."""

    def __init__(self, shape, node, log):
        self.shape, self.node, self.log = shape, node, log
        self.runs, self.is_over = [], threading.Event()

    @asynccontextmanager
    async def workers(self, job, count=1, *, in_block=True, **options):
        options = {"prefix": "job", "shared": True, "ttl": 600, "idle_timeout": 0.05} | options
        if "stream" in options:
            del options["prefix"]
        with ThreadPoolExecutor(64) as self.threads:
            work = self.work_in_threads if self.shape == "threads" else self.work
            tasks = [asyncio.create_task(work(job, in_block, options)) for _ in range(count)]
            try:
                yield
            finally:
                self.is_over.set()
                await asyncio.gather(*tasks)
                self.is_over.clear()

    def in_thread(self, function, *arguments):
        return asyncio.get_running_loop().run_in_executor(self.threads, function, *arguments)

    async def work(self, job, in_block, options):
        async def handle(record):
            with suppress(LeaseLost, OSError):
                async with consumer.working_on(record) if in_block else nullcontext():
                    self.runs.append((record.data, attempt := consumer.attempt(record)))
                    arguments = await self.in_thread(job, record, attempt)
                    with suppress(TypeError, ValueError, VersionConflict):
                        await (consumer.retry if "delay" in arguments else consumer.commit)(record, **arguments)

        async with self.log.consumer("c", **options) as consumer, asyncio.TaskGroup() as tasks:
            while not self.is_over.is_set():
                async for record in consumer:
                    if self.shape == "tasks":
                        tasks.create_task(handle(record))
                    else:
                        await handle(record)

    async def work_in_threads(self, job, in_block, options):
        def handle(consumer, record):
            with suppress(LeaseLost, OSError), consumer.working_on(record) if in_block else nullcontext():
                self.runs.append((record.data, attempt := consumer.attempt(record)))
                arguments = job(record, attempt)
                with suppress(TypeError, ValueError, VersionConflict):
                    (consumer.retry if "delay" in arguments else consumer.commit)(record, **arguments)

        def work():
            with blocking.EventLog(self.node).consumer("c", **options) as consumer, ThreadPoolExecutor(8) as pool:
                handlers = []
                while not self.is_over.is_set():
                    handlers += (pool.submit(handle, consumer, record) for record in consumer)
                for each in handlers:
                    each.result()

        await self.in_thread(work)

    async def until(self, condition):
        """Wait until `condition` holds for the consumer's `ConsumerInfo`."""
        while not any(map(condition, await self.log.consumers())):
            await asyncio.sleep(0.02)

    async def data(self, prefix):
        return [each.data async for each in self.log.read(prefix=prefix)]


@pytest.fixture
def node(tmp_path):
    with embedded_node(tmp_path) as node:
        blocking.EventLog(node).append("other", b"", id="the first call of a new cluster")
        yield node


@pytest.fixture
async def scene(shape, node):
    async with replog.ReplogClient([node.bound_address], timeout=120) as client:
        yield Scene(shape, node, EventLog(client))


def done(record, _attempt=None):
    return {"append": [("out", record.data)]}


@contextmanager
def gate():
    try:
        yield (event := threading.Event())
    finally:
        event.set()


@pytest.mark.parametrize(
    ("options", "expected"),
    [({}, b"abc"), ({"stream": "job1"}, b"ac"), ({"start": 3}, b"bc"), ({"stream": "job1", "start": 2}, b"c")],
)
async def test_the_stream_the_prefix_and_the_start_select_the_records(scene, options, expected):
    await scene.log.append_batch([("job1", b"a"), ("job2", b"b"), ("job1", b"c"), ("other", b"d")])

    async with scene.workers(done, **options):
        await scene.until(lambda info: not info.lag)

    assert bytes(sorted(b"".join(await scene.data("out")))) == expected


@pytest.mark.parametrize("target", [None, "failed"])
@pytest.mark.parametrize(("max_attempts", "count"), [(1, 1), (3, 3), (None, 20)])
async def test_max_attempts_bounds_the_retries_and_the_letter_goes_to_its_stream(scene, max_attempts, count, target):
    def job(record, _attempt):
        return {"delay": 0} if record.data == b"bad" else done(record)

    await scene.log.append_batch([("job", b"bad"), ("job", b"next")])

    async with scene.workers(job, max_attempts=max_attempts, dead_letter_stream=target):
        await scene.until(lambda info: not info.lag)

    assert scene.runs == [*((b"bad", each + 1) for each in range(count)), (b"next", 1)]
    assert await scene.data(target or "dead/c/job") == [b"bad"]


async def test_max_in_flight_bounds_the_records_that_a_worker_holds(scene):
    def job(record, _attempt):
        is_open.wait()
        return done(record)

    await scene.log.append_batch([(f"job{each}", b"%d" % each) for each in range(5)])
    count = 1 if scene.shape == "loop" else 2

    async with scene.workers(job, max_in_flight=2):
        with gate() as is_open:
            await scene.until(lambda _: len(scene.runs) >= count)
            await asyncio.sleep(0.4)  # the default limit would have grown by now
            async with scene.log.consumer("c", prefix="job", shared=True, idle_timeout=0) as other:
                assert len([await other.commit(each) async for each in other]) == 5 - count


async def test_a_hung_job_frees_its_stream_after_its_attempts_and_its_late_commit_wins(scene):
    def job(record, attempt):
        if record.data == b"slow":
            (first if attempt == scene.runs[0][1] else others).wait()
        return done(record)

    await scene.log.append_batch([("job", b"slow"), ("job", b"next")])

    async with scene.workers(job, 4, in_block=False, ttl=0.1, max_attempts=3):
        with gate() as first, gate() as others:
            await scene.until(lambda info: not info.lag and info.dead_letters == 1)
            assert await scene.data("out") == [b"next"]
            first.set()
            await scene.until(lambda info: not info.dead_letters)

    assert await scene.data("out") == [b"next", b"slow"]
    assert Counter(data for data, _ in scene.runs)[b"slow"] <= 3


@pytest.mark.parametrize(
    "failure",
    [
        {"append": [("out", "text")]},
        {"append": [("out", b"early")], "expected_versions": {"out": 5}},
        {"delay": -1},
        None,
    ],
    ids=["wrong output", "conflict", "wrong delay", "exception"],
)
async def test_a_block_whose_work_or_answer_fails_leaves_its_record_open(scene, failure):
    def job(record, attempt):
        if attempt == 1 and failure is None:
            raise OSError
        return failure if attempt == 1 else done(record)

    await scene.log.append("job", b"a")

    async with scene.workers(job):
        await scene.until(lambda info: not info.lag)

    assert (scene.runs, await scene.data("out")) == ([(b"a", 1), (b"a", 2)], [b"a"])


async def test_a_record_in_backoff_is_listed_and_runs_at_once_on_request(scene):
    def job(record, attempt):
        return {"delay": 3600} if attempt == 1 else done(record)

    await scene.log.append("job", b"a")

    async with scene.workers(job):
        await scene.until(lambda info: info.in_backoff == 1)
        listed = await asyncio.to_thread(list, blocking.EventLog(scene.node).in_backoff("c"))
        assert [(record.data, attempts) for record, attempts, _ in listed] == [(b"a", 1)]
        assert await asyncio.to_thread(blocking.EventLog(scene.node).retry_now, "c") == 1
        await scene.until(lambda info: not info.lag)

    assert await scene.data("out") == [b"a"]
