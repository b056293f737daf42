import pytest

from tests.unit.events.support import Driver, shrink


@pytest.fixture(autouse=True)
def small_sizes(monkeypatch):
    shrink(monkeypatch)


@pytest.fixture
def make_driver(tmp_path):
    drivers = []

    def make(name="", version=0):
        drivers.append(Driver(tmp_path / (name or str(len(drivers))), version))
        return drivers[-1]

    yield make
    for each in drivers:
        each.service.close()


@pytest.fixture
def driver(make_driver):
    return make_driver()
