"""A command that changes the state through a global variable is refused when the node starts."""

import pytest

import replog
from tests.unit.objects.samples import alone

JOBS = []


class Mails(replog.Replicated):
    def __init__(self, jobs: list[int]) -> None:
        self.jobs: list[int] = jobs

    @replog.query
    def count(self) -> int:
        return len(self.jobs)


def appends(self) -> None:
    JOBS.append(1)


def assigns(self) -> None:
    JOBS[len(self.seen)] += 1


def delegates(self) -> None:
    appends(self)


def reads(self) -> None:
    self.seen.append(JOBS.copy().pop() + JOBS[:].pop())
    self.seen[JOBS[0]] = JOBS.count(1)
    JOBS.copy()[0] = 1


def shop_with(function):
    class Shop(replog.Replicated):
        def __init__(self) -> None:
            self.seen: list[int] = []

        order = replog.command(function)

    return Shop()


@pytest.mark.parametrize("function", [appends, assigns, delegates])
def test_a_write_through_a_global_alias_is_refused(function):
    with pytest.raises(replog.errors.WrongClass, match=r"changes Mails\.jobs through the global variable JOBS"):
        alone([shop_with(function), Mails(JOBS)])


def test_a_constant_and_a_variable_outside_the_state_are_allowed():
    assert alone([shop_with(reads), Mails(JOBS)]).own_objects
    assert alone([shop_with(appends), Mails([])]).own_objects


class Unconfigured:
    """Like Django's lazy objects, it evaluates itself when `isinstance` asks for its class."""

    evaluations = 0

    @property
    def __class__(self):
        self.evaluations += 1
        raise RuntimeError("not configured yet")


LAZY = None


class Pages(Mails):
    @replog.query
    def title(self) -> str:
        return LAZY.title


def test_the_search_does_not_evaluate_a_lazy_global(monkeypatch):
    monkeypatch.setitem(globals(), "LAZY", lazy := Unconfigured())
    alone([Pages([])])
    assert lazy.evaluations == 0
