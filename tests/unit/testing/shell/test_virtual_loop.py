"""What the virtual loop does that a real one cannot.

Time costs nothing, and a run that hangs, spins or leaves something behind is told so by name.
"""

from __future__ import annotations

import asyncio
import threading

import pytest

from replog.testing.shell import Deadlock, LeftBehind, Livelock, TimeOver, VirtualLoop, network, run
from replog.testing.shell.hosts import HOST
from replog.testing.shell.running import virtual_loop


async def wait_for_ever() -> None:
    await asyncio.Event().wait()


async def nothing(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.close()


def test_an_hour_of_pauses_takes_no_time() -> None:
    async def main() -> float:
        loop = asyncio.get_running_loop()
        began = loop.time()
        for _ in range(60):
            await asyncio.sleep(60)
        return loop.time() - began

    assert run(main()) == pytest.approx(3600, abs=0.001)  # a real hour would exceed the timeout


def test_a_ticker_that_rounds_ticks_once_a_tick() -> None:
    async def main() -> int:
        loop = asyncio.get_running_loop()
        start, tick, fired = loop.time(), 0.02, 0
        while (now := loop.time() - start) < 100:
            await asyncio.sleep((int(now / tick) + 1) * tick - now)
            fired += 1
        return fired

    assert run(main()) == pytest.approx(5000, abs=100)


def test_a_deadlock_names_the_tasks_that_wait() -> None:
    async def main() -> None:
        task = asyncio.create_task(wait_for_ever(), name="the reader")
        await task

    with pytest.raises(Deadlock, match=r"deadlock: 2 tasks wait: task 1 in .*main .*; the reader in Event.wait"):
        run(main())


def test_an_endless_sleep_without_a_time_limit_is_a_deadlock() -> None:
    with pytest.raises(Deadlock, match="task 1 in sleep"):
        run(asyncio.sleep(float("inf")), seconds_max=float("inf"))


def test_a_livelock_names_who_goes_round() -> None:
    async def main() -> None:
        while True:
            await asyncio.sleep(0)

    loop = VirtualLoop()
    loop.callbacks_max = 1000

    with pytest.raises(Livelock, match="1000 callbacks without a pause, most often task 1 in"):
        run(main(), loop=loop)


def test_a_program_that_never_ends_is_stopped_in_virtual_time() -> None:
    async def main() -> None:
        while True:
            await asyncio.sleep(1)

    with pytest.raises(TimeOver, match="not done after 100 s: 1 tasks wait: task 1 in sleep"):
        run(main(), seconds_max=100)


def test_what_the_program_leaves_behind_is_named() -> None:
    async def main() -> list[object]:
        kept: list[object] = [
            asyncio.create_task(wait_for_ever(), name="forgotten"),
            await asyncio.start_server(nothing, "127.0.0.1", 7000),
            await asyncio.open_connection("127.0.0.1", 7000),
        ]
        asyncio.get_running_loop().create_future().set_exception(ValueError("unseen"))
        return kept

    with pytest.raises(LeftBehind) as caught:
        run(main())

    left = caught.value
    assert [name.split()[0] for name in left.tasks] == ["forgotten"]
    assert left.servers == ["<VirtualServer 127.0.0.1:7000 open>"]
    assert len(left.connections) == 2
    assert "ValueError('unseen')" in left.errors[0]
    assert isinstance(left.__cause__, ValueError)


def test_what_ends_by_itself_soon_was_not_left_behind() -> None:
    async def main() -> None:
        server = await asyncio.start_server(nothing, "127.0.0.1", 7000)
        _, writer = await asyncio.open_connection("127.0.0.1", 7000)
        writer.close()
        server.close()

    run(main())


def test_leftover_tasks_are_cancelled_before_the_loop_is_closed() -> None:
    events = []

    async def main() -> None:
        async def clean_up() -> None:
            try:
                await wait_for_ever()
            finally:
                await asyncio.sleep(1)
                events.append("cleaned up")

        task = asyncio.create_task(clean_up())
        await asyncio.sleep(0)
        assert not task.done()

    run(main(), may_leave=True)

    assert events == ["cleaned up"]


def test_a_real_thread_that_calls_the_loop_ends_the_run() -> None:
    async def main() -> None:
        thread = threading.Thread(
            target=asyncio.get_running_loop().call_soon_threadsafe, args=(int,), name="the stranger"
        )
        thread.start()
        thread.join()
        await asyncio.sleep(1)

    with pytest.raises(RuntimeError, match="the thread the stranger called the virtual loop"):
        run(main())


def test_a_function_in_a_thread_may_not_touch_the_loop() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        future = loop.create_future()
        future.add_done_callback(print)
        await loop.run_in_executor(None, future.set_result, 1)

    with pytest.raises(RuntimeError, match="a thread may call only call_soon_threadsafe"):
        run(main())


def test_a_paused_process_does_all_it_missed_when_it_goes_on() -> None:
    async def main() -> list[tuple[str, float]]:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        began, ticks = loop.time(), list[tuple[str, float]]()

        async def tick(name: str) -> None:
            for _ in range(3):
                await asyncio.sleep(1)
                ticks.append((name, round(loop.time() - began, 3)))

        with network().host("n1"):
            first = asyncio.create_task(tick("n1"))
        with network().host("n2"):
            second = asyncio.create_task(tick("n2"))
        await asyncio.sleep(1.5)
        loop.pause("n1")
        await asyncio.sleep(8.5)
        loop.resume("n1")
        await asyncio.gather(first, second)
        return ticks

    assert run(main()) == [("n1", 1), ("n2", 1), ("n2", 2), ("n2", 3), ("n1", 10), ("n1", 11)]


def test_a_process_that_crashes_does_nothing_more_until_the_run_is_over() -> None:
    events = []

    async def work(name: str) -> None:
        try:
            await asyncio.sleep(10)
            events.append(f"{name} worked")
        finally:
            events.append(f"{name} cleaned up")

    async def main() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        with network().host("n1"):
            asyncio.create_task(work("the first")).add_done_callback(print)
        await asyncio.sleep(1)
        loop.crash("n1")
        with network().host("n1") as again:
            await asyncio.create_task(work("the second"))
        assert not again.crashed
        events.append("over")

    run(main())

    assert events == ["the second worked", "the second cleaned up", "over", "the first cleaned up"]


def test_a_task_that_never_began_when_its_process_crashed_is_ended_with_the_run() -> None:
    tasks = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        with network().host("n1"):
            tasks.append(asyncio.create_task(wait_for_ever()))
        loop.crash("n1")
        await asyncio.sleep(1)
        assert not tasks[0].done()

    run(main())

    assert tasks[0].cancelled()


def test_code_that_takes_long_holds_up_its_own_host_and_no_other() -> None:
    async def main() -> tuple[float, list[tuple[str, float]]]:
        loop, ticks = virtual_loop(), list[tuple[str, float]]()
        began = loop.time()

        async def tick(name: str) -> None:
            for _ in range(3):
                await asyncio.sleep(1)
                ticks.append((name, round(loop.time() - began, 3)))

        async def work() -> float:
            await asyncio.sleep(1.5)
            before = loop.time()
            loop.block(4)
            return loop.time() - before

        with loop.network.host("slow"):
            slow = [asyncio.create_task(tick("slow")), asyncio.create_task(work())]
        with loop.network.host("other"):
            other = asyncio.create_task(tick("other"))
        await asyncio.gather(*slow, other)
        return slow[1].result(), ticks  # type: ignore[return-value]

    seconds, ticks = run(main())

    assert seconds == 4
    assert [at for name, at in ticks if name == "other"] == [1, 2, 3]
    assert [at for name, at in ticks if name == "slow"] == [1, 5.5, 6.5]


def test_tasks_may_overlap_in_the_same_host() -> None:
    async def visit(seconds: float) -> None:
        with network().host("outer") as outer:
            with network().host("n1") as inner:
                await asyncio.sleep(seconds)
                assert HOST.get() is inner
            assert HOST.get() is outer
        assert HOST.get() is None

    async def main() -> None:
        await asyncio.gather(visit(1), visit(2))

    run(main())
