"""A state machine that takes its time does not keep its node from the others."""

from __future__ import annotations

import pytest

from replog.replica.application import Application, Failures
from replog.replica.application.code_change import OwnCode
from replog.types import Entry, EntryFrames
from tests.unit.replica.harness import LocalCluster, Register


class Clock:
    seconds = 0.0

    def __call__(self) -> float:
        return self.seconds


clock = Clock()


class Slow(Register):
    """Takes 1 us a command, and 300 us from the 5,000th on."""

    def apply(self, entry: Entry) -> bytes:
        clock.seconds += 0.0003 if len(self.commands) >= 5_000 else 1e-6
        return super().apply(entry)


def test_a_turn_ends_after_some_milliseconds_of_applying_and_the_next_one_goes_on() -> None:
    cluster = LocalCluster(1, machine=Slow)
    node = cluster["n1"]
    node.seconds = clock
    node.start()
    cluster.elect()
    node.inputs.payloads += [b"command"] * 8_000
    node.inputs.waiters += range(8_000)
    longest, turns = 0.0, 0
    turn = node.replica.turn

    def measured(inputs: object) -> object:
        nonlocal longest, turns
        began = clock.seconds
        yield from turn(inputs)  # type: ignore[arg-type]
        longest, turns = max(longest, clock.seconds - began), turns + 1

    node.replica.turn = measured  # type: ignore[method-assign, assignment]
    node.turn()

    assert len(node.machine.commands) == 8_000
    assert len(node.answers) == 8_000
    assert turns > 20
    assert longest < 0.17  # one batch that began before anybody knew; the largest is of 512


def test_a_replay_reads_each_entry_once_also_where_a_turn_ends_within_a_batch() -> None:
    cluster = LocalCluster(1, machine=Slow, cache_bytes=1)
    node = cluster["n1"]
    node.seconds = clock
    node.start()
    cluster.elect()
    node.inputs.payloads += [b"command"] * 8_000
    node.inputs.waiters += range(8_000)
    node.turn()
    read: list[int] = []
    node.start()
    read_frames = node.storage.read_frames

    def counted(first: int, last: int, bytes_max: int) -> EntryFrames:
        frames = read_frames(first, last, bytes_max)
        read.append(frames.count)
        return frames

    node.storage.read_frames = counted  # type: ignore[method-assign]
    cluster.elect()

    assert len(node.machine.commands) == 8_000
    assert sum(read) < 8_100


def test_a_command_that_takes_long_is_named_in_the_log_with_its_index_and_its_time(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class Stuck(Register):
        def apply(self, entry: Entry) -> bytes:
            clock.seconds += float(entry.payload)
            return b""

    application = Application(Stuck(), Failures("n1", clock), clock, OwnCode())
    for index, seconds in enumerate([b"0.01", b"3.0", b"0.01"], 7):
        application.commands.begin_turn()
        application.commands.apply(index, 1, 0, [seconds])

    assert caplog.messages == ["n1: apply at index 8 took 3.00 s; the node was blocked meanwhile"]
