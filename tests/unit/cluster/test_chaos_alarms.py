"""Which lines of a node's log fail a chaos run."""

from cluster.chaos.run import _ALARMS
from replog.errors import StorageFailed
from replog.node.observations import log_failure


def test_a_node_may_stop_for_its_disk_but_not_for_a_bug(caplog):
    log_failure("n1", StorageFailed("sync failed"))
    log_failure("n1", KeyError("bug"))

    lines = [f"12:00Z {record.levelname} {record.message}" for record in caplog.records]
    assert [bool(_ALARMS.search(line)) for line in lines] == [False, True]
