import gc

from tests.performance.lines import lines_of


class Garbage:
    def __init__(self):
        self.cycle = self

    def __del__(self):
        self.cycle = None


def allocate(count):
    return len([[] for _ in range(count)])


def test_the_garbage_of_other_tests_is_not_counted():
    count = 2 * gc.get_threshold()[0]
    gc.collect(0)
    Garbage()
    with_garbage = lines_of(map(allocate, [count]))
    gc.collect(0)

    assert with_garbage == lines_of(map(allocate, [count]))
