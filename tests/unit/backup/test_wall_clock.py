"""The mapping from cluster time to wall-clock time."""

from replog.backup.manifest import unix_ms_of
from replog.node.backup.wall_clock import WallClock


def times_of(samples, *entries):
    clock = WallClock()
    for sample in samples:
        clock.record(*sample)
    return [unix_ms_of(clock.since(0, 0), *entry) for entry in entries]


def test_a_prompt_sample_corrects_a_late_one():
    assert times_of([(1, 1_000, 101.25), (1, 2_000, 102.0)], (1, 500)) == [100_500]


def test_a_pause_of_the_cluster_clock_shifts_only_later_entries():
    assert times_of([(1, 1_000, 101.0), (2, 2_000, 162.0)], (1, 1_000), (2, 1_001)) == [101_000, 161_001]


def test_an_idle_follower_keeps_the_time_at_which_it_first_saw_an_entry():
    assert times_of([(1, 1_000, 101.0), (1, 1_000, 500.0)], (1, 1_000)) == [101_000]


def test_the_clock_of_a_deposed_leader_does_not_date_its_successors_entries():
    assert times_of([(1, 9_000, 109.0), (2, 2_000, 112.0)], (2, 1_500)) == [111_500]


def test_the_anchors_are_bounded_and_never_make_an_entry_early():
    clock = WallClock()
    for number in range(1_000):
        clock.record(1, number * 1_000, number * 2.0)
    anchors = clock.since(0, 0)
    assert len(anchors) <= 256
    assert all(unix_ms_of(anchors, 1, number * 1_000) >= number * 2_000 for number in range(1_000))


def times_after_errors(*errors):
    """The times of one entry per second, each sampled with that error of the wall clock."""
    clock = WallClock()
    for second, error in enumerate(errors):
        clock.check_step(100 + second + error, second)
        clock.record(1, 1_000 * second, 100 + second + error)
    return [unix_ms_of(clock.since(0, 0), 1, 1_000 * second) // 1_000 for second in range(len(errors))]


def test_a_step_back_does_not_change_the_times_of_earlier_entries():
    assert times_after_errors(0, 0, -50, 0) == [100, 101, 52, 103]


def test_a_step_ahead_that_is_undone_leaves_no_trace():
    assert times_after_errors(0, 50, 50, 0) == [100, 101, 102, 103]
