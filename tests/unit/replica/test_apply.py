"""A batch that was read from the log may hold thousands of times, and take many turns."""

from itertools import count

from replog.replica.application import Application, Failures
from replog.replica.application.code_change import OwnCode
from replog.replica.apply import NO_AUDIT, Applier
from replog.replica.log.entries import EntrySource
from replog.statemachine import AppliesInSteps
from replog.storage.batches import join
from replog.storage.entry_frames import EntryFrameCodec
from replog.types import EntryKind, Membership
from tests.performance.calls import CallCounter
from tests.unit.replica.harness import Register


class OneBatch(EntrySource):
    def piece(self, first, last, bytes_max):
        encode = EntryFrameCodec("uint32", "crc32").encode
        return join([encode(at, 1 + at // 3, EntryKind.COMMAND, [b"x"], at // 2) for at in range(first, last + 1)])


class Recorder(Register):
    def apply(self, entry):
        self.seen.append((entry.index, entry.term, entry.time))
        return b""


def calls_to_replay(entries):
    machine, clock = Recorder(), count().__next__  # each turn is over after one entry
    machine.seen = []
    applier = Applier(
        Application(machine, Failures("", clock, logs=False), clock, OwnCode()), OneBatch(), 0, Membership()
    )
    applier.add(1, entries)
    with CallCounter() as counter:
        while applier.unapplied_entries:
            applier.apply_some(NO_AUDIT, [])
    assert machine.seen == [(at, 1 + at // 3, at // 2) for at in range(1, entries + 1)]
    return counter.counts().total()


def test_a_turn_does_not_scan_what_earlier_turns_have_applied():
    assert calls_to_replay(200) < 2.5 * calls_to_replay(100)


class Waiting(Register, AppliesInSteps):
    """Its commands wait for something outside, as an SQL write waits for a reader."""

    attempts = 0
    command_steps = None

    def apply_batch(self, first_index, term, time, payloads):
        return [b""] * len(payloads)

    def apply_in_steps(self, first_index, term, time, payloads, is_over):
        self.attempts += 1
        return self.apply_batch(first_index, term, time, payloads) if self.attempts > 3 else []


def test_a_command_that_waits_ends_the_turn_so_that_the_node_can_receive():
    machine = Waiting()
    applier = Applier(Application.quiet(machine), OneBatch(), 0, Membership())
    applier.add(1, 1)
    for attempts in (1, 2, 3):
        applier.apply_some(NO_AUDIT, [])
        assert (machine.attempts, applier.unapplied_entries, applier.is_stalled) == (attempts, 1, False)
    applier.apply_some(NO_AUDIT, [])
    assert applier.applied_index == 1
