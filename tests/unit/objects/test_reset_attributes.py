"""Without code versions, a new schema resets the values that commands have given its additions."""

import pytest

import replog
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster
from replog.testing.shell.hosts import HOST


class Visits(replog.Replicated):
    def __init__(self) -> None:
        self.total = 0

    @replog.command
    def add(self) -> None:
        self.total += 1


class DailyVisits(Visits):
    def __init__(self) -> None:
        super().__init__()
        self.today = 0
        self.unused = 0

    @replog.command
    def add(self) -> None:
        self.total += 1
        self.today += 1


@pytest.mark.parametrize(
    ("digest_entries", "has_traffic", "is_lost"), [(0, True, True), (0, False, False), (4, True, False)]
)
@virtual_time
async def test_a_node_logs_the_added_attributes_that_it_resets(digest_entries, has_traffic, is_lost, caplog):
    classes = {}
    async with VirtualCluster(
        lambda: {"Visits": classes.get(HOST.get().name, Visits)()},
        count=2,
        cluster_options={"state_digest_entries": digest_entries},
    ) as cluster:
        await cluster.nodes["n1"].call(Visits().add)
        for name in cluster.names:
            await cluster.stop(name)
            classes[name] = DailyVisits
            await cluster.start(name)
            await cluster.advance(2)
            if has_traffic and name == "n1":
                await cluster.nodes[name].call(Visits().add)
        assert cluster.nodes["n1"].state_machine.own_objects[0].today == 0

    assert caplog.text.count("the new schema resets what commands have stored in Visits.today,") == is_lost
    assert "Visits.unused" not in caplog.text
