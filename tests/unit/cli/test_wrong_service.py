"""The commands of one service, at a cluster that hosts another."""

import pytest

from tests.integration.client.test_wrong_service import Echo, assert_no_command_was_logged
from tests.unit.events.support import embedded_node

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("command", ["kv put a b", "kv watch a", "events append a x", "sql VACUUM"])
def test_a_command_names_what_the_cluster_hosts(replog, tmp_path, command):
    with embedded_node(tmp_path, Echo) as node:
        outcome = replog(*command.split(), "-e", node.bound_address, "--certificates", "")
        assert outcome.code in (1, 2)
        assert "but a custom StateMachine" in outcome.err
        assert_no_command_was_logged(node)
