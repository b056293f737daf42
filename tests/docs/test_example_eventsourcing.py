"""`examples/eventsourcing_adapter` passes the recorder tests that `eventsourcing` ships."""

from importlib import import_module

import pytest

from replog.blocking import EventLog
from tests.unit.events.support import embedded_node

shipped = pytest.importorskip("eventsourcing.tests.persistence")
adapter = import_module("examples.eventsourcing_adapter.recorder")
pytestmark = pytest.mark.long


class OnANode:
    @pytest.fixture(autouse=True)
    def node(self, tmp_path):
        with embedded_node(tmp_path) as node:
            self.log = EventLog(node)
            yield

    def create_recorder(self):
        return adapter.EventLogRecorder(self.log)


class TestAggregates(OnANode, shipped.AggregateRecorderTestCase):
    def create_recorder(self):
        return adapter.EventLogAggregateRecorder(self.log)


class TestApplications(OnANode, shipped.ApplicationRecorderTestCase):
    def test_insert_subscribe(self):
        self.optional_test_insert_subscribe()


class TestTracking(OnANode, shipped.TrackingRecorderTestCase):
    pass


class TestProcesses(OnANode, shipped.ProcessRecorderTestCase):
    pass


class TestNotificationIds(OnANode, shipped.NonInterleavingNotificationIDsBaseCase):
    pass
